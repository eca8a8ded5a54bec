package client_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
)

// background runs f until it blocks, and returns a channel for its result.
func background(f func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- f() }()
	synctest.Wait()
	return result
}

func untilCanceled(ctx context.Context, _ *locker.Lock) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestShutdownLetsWorkFinish(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		work := background(func() error {
			return c.Do(t.Context(), "k", func(ctx context.Context, _ *locker.Lock) error { return sleep(ctx, 3*ttl) })
		})
		waiter := background(func() error { return c.Do(t.Context(), "k", noWork) })
		leader := background(func() error { return c.Lead(t.Context(), "leader", untilCanceled) })
		shutdown := background(func() error { return c.Shutdown(t.Context()) })
		matches(t, <-waiter, locker.ErrClosed)
		matches(t, <-leader, locker.ErrClosed)
		matches(t, c.Do(t.Context(), "new", noWork), locker.ErrClosed)
		equal(t, "refused at", s.now(), 0)

		matches(t, <-shutdown, nil)
		equal(t, "closed at", s.now(), 3*ttl)
		matches(t, <-work, nil)
		equal(t, "locks left", len(s.store.Holdings()), 0)
	})
}

func TestShutdownWaitsForCompensation(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		undo := locker.WithCompensation(func(ctx context.Context, _ *locker.LostError) error { return sleep(ctx, ttl) })
		work := background(func() error { return c.Do(t.Context(), "k", untilCanceled, undo) })
		s.store.Expire("k")
		matches(t, c.Shutdown(t.Context()), nil)
		equal(t, "closed at", s.now(), ttl)
		matches(t, <-work, locker.ErrLost)
	})
}

func TestShutdownTimeoutKeepsTheLock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		work := background(func() error {
			return c.Do(t.Context(), "k", func(ctx context.Context, l *locker.Lock) error {
				<-ctx.Done()
				equal(t, "canceled at", s.now(), time.Second)
				matches(t, context.Cause(ctx), locker.ErrClosed)
				matches(t, l.Err(), locker.ErrClosed)
				s.on("extend", first(travels(time.Millisecond, 0)))
				matches(t, l.Extend(t.Context()), nil)
				s.at(3 * ttl)
				return nil
			})
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		matches(t, c.Shutdown(ctx), context.DeadlineExceeded)
		acquire(t, s.rival())
		equal(t, "next grant", s.now(), 3*ttl)
		matches(t, <-work, nil)
	})
}

func TestMarginLeavesTimeToStop(t *testing.T) {
	for _, margin := range seconds(2, 7.5) {
		bubble(t, func(t *testing.T) {
			s, c := setup(t)
			l := acquire(t, c, locker.WithMargin(margin))
			s.at(3*ttl + time.Millisecond)
			matches(t, l.Err(), nil)
			s.on("extend", always(hung))
			<-l.Done()
			canceled := s.now()
			acquire(t, s.rival())
			equal(t, "time to stop", s.now()-canceled, margin)
		})
	}
}
