package casbackend

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// pause returns when it is time to read a held key again, or when ctx is done.
func (b *Backend) pause(ctx context.Context, key string, seen Version, released <-chan struct{}) {
	var watch sync.WaitGroup
	defer watch.Wait()
	jitter := rand.N(b.opts.PollInterval / 4)
	ctx, cancel := context.WithTimeout(ctx, b.opts.PollInterval-jitter)
	defer cancel()
	if watcher, ok := b.store.(Watcher); ok {
		watch.Go(func() {
			if watcher.Watch(ctx, key, seen) == nil {
				cancel()
			}
		})
	}
	select {
	case <-released:
	case <-ctx.Done():
	}
}

// A Backend that takes a key back as soon as it has released it would starve processes that poll.
// So time is divided into turns, and at the end of each it leaves the key free for one poll.
const pollsPerTurn = 16

var errYield = errors.New("yield to other processes")

// turnIsOver reports whether this Backend has just released a lease from an earlier turn.
func (b *Backend) turnIsOver(e Entry) bool {
	turnStart := e.Now.Truncate(pollsPerTurn * b.opts.PollInterval)
	return e.Token < micros(turnStart) && e.Now.Sub(e.Written) < b.opts.PollInterval/2 && b.finished.Has(e.ID)
}

func (b *Backend) hasTimeToYield(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return !ok || time.Until(deadline) > 3*b.opts.PollInterval
}

// waiters lets a key pass between the goroutines of one Backend without waiting for a poll.
type waiters struct {
	mu    sync.Mutex
	byKey map[string][]chan struct{}
}

// add returns a channel that receives a value after each release of the key.
func (w *waiters) add(key string) chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byKey == nil {
		w.byKey = make(map[string][]chan struct{})
	}
	released := make(chan struct{}, 1)
	w.byKey[key] = append(w.byKey[key], released)
	return released
}

func (w *waiters) remove(key string, released chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.byKey[key] = slices.DeleteFunc(w.byKey[key], func(c chan struct{}) bool { return c == released })
	if len(w.byKey[key]) == 0 {
		delete(w.byKey, key)
	}
}

func (w *waiters) wake(key string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, released := range w.byKey[key] {
		select {
		case released <- struct{}{}:
		default:
		}
	}
}
