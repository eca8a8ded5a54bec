package casbackend

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
)

// Limiter bounds the requests of a Store whose client has no such bound, as is usual with HTTP.
// It has 16 places for updates of existing records, including the reads of a renewal or release, and 8
// for all other requests. Polls and clean-up cannot delay a renewal, and at most 16 grants and
// releases are ahead of it. See [Send].
type Limiter struct {
	updates, others places
	admitted        places // taken before updates, except by renewals
	grace           time.Duration
	closeIdle       func()
	gate            *backend.Gate
	repeats         repeater
	stalls          stalls
}

const (
	updatePlaces = 16
	otherPlaces  = 8
)

// suspectAfter is how long a request must have run before its caller's timeout casts doubt on the idle
// connections. It is less than pace.Silence, because a renewal's whole timeout can be that short.
const suspectAfter = pace.Silence * 3 / 4

// renewalKey marks the context of a renewal.
type renewalKey struct{}

// places is a semaphore that serves its waiters in order.
type places chan struct{}

// take takes one place in each semaphore in turn, or none if ctx ends first.
func take(ctx context.Context, path []places) error {
	for i, s := range path {
		select {
		case s <- struct{}{}:
		case <-ctx.Done():
			giveBack(path[:i])
			return ctx.Err()
		}
	}
	return nil
}

func giveBack(path []places) {
	for _, s := range path {
		<-s
	}
}

// path returns the semaphores that a request must pass.
func (l *Limiter) path(ctx context.Context, update bool) []places {
	switch {
	case ctx.Value(renewalKey{}) != nil:
		return []places{l.updates}
	case update || backend.IsForHolder(ctx):
		return []places{l.admitted, l.updates}
	}
	return []places{l.others}
}

// NewLimiter returns a Limiter that lets a request run for grace after its caller has given up.
// Canceling it at once would cost a connection, and make room for more load on a stalled server.
//
// If closeIdle is not nil, the Limiter calls it after a timeout, because the other connections may be
// dead too.
func NewLimiter(grace time.Duration, closeIdle func()) *Limiter {
	if closeIdle == nil {
		closeIdle = func() {}
	}
	gate := backend.NewGate()
	return &Limiter{
		updates:   make(places, updatePlaces),
		admitted:  make(places, updatePlaces),
		others:    make(places, otherPlaces),
		grace:     grace,
		closeIdle: closeIdle,
		gate:      gate,
		stalls:    stalls{gate: gate, flights: make(map[*flight]struct{})},
	}
}

// Close cancels the requests in flight and waits for them. Later requests fail.
func (l *Limiter) Close() {
	l.gate.Close()
	l.gate.Wait()
}

// Send waits for a place in l and calls request, which has ten seconds. It returns as soon as ctx is
// done, but the place stays taken until request returns. If request was not called, the error matches
// locker.ErrRefused. Set update for a Put of an existing record.
//
// Request must read the whole reply before it returns. It can outlive Send, so it must share no
// variables with the caller. Do not use Send for watches.
func Send[T any](ctx context.Context, l *Limiter, update bool, request func(context.Context) (T, error)) (none T, _ error) {
	path := l.path(ctx, update)
	if err := take(ctx, path); err != nil {
		return none, backend.Refused(err)
	}
	detached, leave, err := l.gate.Enter(context.WithoutCancel(ctx))
	if err == nil && ctx.Err() != nil {
		leave()
		err = ctx.Err()
	}
	if err != nil {
		giveBack(path)
		return none, backend.Refused(err)
	}
	detached, cancel := context.WithTimeout(detached, attemptTimeout)
	f := l.stalls.begin()
	f.replaceIfOvertaken(ctx, cancel)
	done := make(chan struct{})
	var result T
	go func() {
		defer leave()
		defer cancel()
		result, err = request(detached)
		l.stalls.end(f, detached.Err() != nil)
		switch {
		case err == nil:
		case errors.Is(detached.Err(), context.DeadlineExceeded):
			l.closeIdle()
			err = errTimeout
		case f.canceled(detached):
			err = errOvertaken
		}
		giveBack(path)
		close(done)
	}()
	select {
	case <-done:
		return result, err
	case <-ctx.Done():
		time.AfterFunc(l.grace, cancel)
		context.AfterFunc(f.overtaken, cancel)
		timedOut := errors.Is(ctx.Err(), context.DeadlineExceeded)
		if timedOut && time.Since(f.sent) > suspectAfter {
			l.closeIdle()
		}
		return none, ctx.Err()
	}
}
