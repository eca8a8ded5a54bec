package transport

import (
	"context"
	"sync"
	"time"

	"github.com/locker/locker/internal/pace"
)

type outcome[T any] struct {
	value T
	err   error
}

// Survey queries several servers at once, without waiting long for those that hang.
type Survey[T any] struct {
	Ask func(context.Context, *Node) (T, error)
	// Need is the number of replies after which the other servers get only a short time.
	Need int
	// Enough, if not nil, ends the survey as soon as it returns true.
	Enough func([]T) bool
}

// Run returns the replies, and the errors of the servers that failed before the survey ended.
func (s Survey[T]) Run(ctx context.Context, nodes []*Node) (replies []T, errs []error) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	began, done := time.Now(), make(chan outcome[T], len(nodes))
	for _, n := range nodes {
		asking.Go(func() {
			value, err := s.Ask(ctx, n)
			if err != nil {
				err = n.Blame(err)
			}
			done <- outcome[T]{value, err}
		})
	}
	var late <-chan time.Time
	for range nodes {
		select {
		case <-late:
			return replies, errs
		case o := <-done:
			if o.err != nil {
				errs = append(errs, o.err)
				continue
			}
			replies = append(replies, o.value)
		}
		if s.Enough != nil && s.Enough(replies) {
			break
		}
		if len(replies) == s.Need {
			// On a slow network, the others get as long again as these replies took.
			grace := max(slowReply, time.Since(began))
			late = time.NewTimer(grace).C
		}
	}
	return replies, errs
}

// Each calls f concurrently for all items, a few at a time, so that its calls share round trips.
func Each[T any](items []T, f func(i int, item T)) {
	const atOnce = 128
	var running sync.WaitGroup
	for i, item := range items {
		running.Go(func() { f(i, item) })
		if (i+1)%atOnce == 0 {
			running.Wait()
		}
	}
	running.Wait()
}

// Linger returns a context that ends a moment after ctx, so that a server that is responding can
// finish a request.
func Linger(ctx context.Context) (context.Context, context.CancelFunc) {
	lingering, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		pace.Sleep(lingering, slowReply)
		cancel()
	})
	return lingering, func() {
		stop()
		cancel()
	}
}
