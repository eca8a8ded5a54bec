package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/locker/locker"
)

// releaseWhenDone stands for work that stops as soon as its lock has ended.
func releaseWhenDone(locks ...*locker.Lock) {
	for _, l := range locks {
		context.AfterFunc(l.Context(), func() { _ = l.Release(l.Context()) })
	}
}

// stopsAfter returns work that needs d to stop once it is canceled.
func stopsAfter(d time.Duration) func(context.Context, *locker.Lock) error {
	return func(ctx context.Context, _ *locker.Lock) error {
		<-ctx.Done()
		time.Sleep(d)
		return ctx.Err()
	}
}

func TestCloseKeepsTheKeyWhileItsWorkStops(t *testing.T) {
	const releaseTimeout = 5 * time.Second
	for name, tt := range map[string]struct{ stops, closed, nextGrant time.Duration }{
		"in time":  {stops: 2 * time.Second, closed: 2 * time.Second, nextGrant: 2 * time.Second},
		"too late": {stops: 7 * time.Second, closed: releaseTimeout, nextGrant: ttl},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s, c := setup(t)
				work := background(func() error { return c.Do(t.Context(), "k", stopsAfter(tt.stops)) })
				next := background(func() error {
					return s.rival().Do(t.Context(), "k", func(context.Context, *locker.Lock) error {
						equal(t, "next grant", s.now(), tt.nextGrant)
						return nil
					})
				})
				matches(t, c.Close(), nil)
				equal(t, "closed at", s.now(), tt.closed)
				matches(t, <-work, locker.ErrLost)
				matches(t, <-next, nil)
			})
		})
	}
}

// Closing such a backend would free the key, so the Client finishes closing when the work has returned.
func TestCloseLeavesAConnectionToWorkThatStillRuns(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.early = locker.EarlyFreeDisconnect
		work := background(func() error { return c.Do(t.Context(), "k", stopsAfter(7*time.Second)) })
		matches(t, c.Close(), nil)
		equal(t, "closed at", s.now(), 5*time.Second)
		matches(t, <-work, locker.ErrLost)
		s.at(2 * ttl)
		equal(t, "releases", s.moments("release"), seconds(7))
	})
}
