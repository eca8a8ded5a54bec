package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/locker/locker"
)

func TestMinHoldBeyondTheTTL(t *testing.T) {
	const hold = 4 * ttl
	for name, test := range map[string]struct {
		longLease    fault // the result of the first Extend
		early        locker.EarlyFree
		close        bool // instead of Shutdown
		closed, free time.Duration
	}{
		"one long lease":    {longLease: delivered, free: hold},
		"renewals":          {longLease: answers(errors.ErrUnsupported), closed: hold - ttl, free: hold},
		"renewals, closed":  {longLease: answers(errors.ErrUnsupported), close: true, free: ttl},
		"a session":         {longLease: delivered, early: locker.EarlyFreeDisconnect, closed: hold, free: hold},
		"a session, closed": {longLease: delivered, early: locker.EarlyFreeDisconnect, close: true, closed: ttl, free: ttl},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s, c := setup(t)
				s.early = test.early
				s.on("extend", first(test.longLease))
				matches(t, c.Do(t.Context(), "k", noWork, locker.WithMinHold(hold)), nil)
				equal(t, "Do returned at", s.now(), 0)
				if test.close {
					matches(t, c.Close(), nil)
				} else {
					matches(t, c.Shutdown(t.Context()), nil)
				}
				equal(t, "closed at", s.now(), test.closed)
				acquire(t, s.rival())
				equal(t, "next grant", s.now(), test.free)
			})
		})
	}
}

// The batch continues for the other lock, and outlasts the release timeout.
func TestStalledBatchDoesNotShortenMinHold(t *testing.T) {
	bubble(t, func(t *testing.T) {
		b := &batching{spy: newSpy(t)}
		b.on("extend", first(travels(2*time.Second, 0)))
		c := newClient(t, b, locker.WithReleaseTimeout(time.Second))
		l := acquire(t, c, locker.WithMinHold(4*ttl))
		acquireMany(t, c, 1)
		b.at(ttl/3 + time.Millisecond)
		equal(t, "batches", b.batches.Load(), 1)
		matches(t, l.Release(t.Context()), nil)
		acquire(t, b.rival())
		equal(t, "next grant", b.now(), 4*ttl)
	})
}

func TestLateRenewalDoesNotShortenMinHold(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.on("extend", first(func(ctx context.Context, send func() (locker.Lease, error)) (locker.Lease, error) {
			time.AfterFunc(time.Second, func() { _, _ = send() })
			return hung(ctx, nil)
		}))
		l := acquire(t, c, locker.WithMinHold(4*ttl))
		s.at(ttl/3 + time.Millisecond)
		matches(t, l.Release(t.Context()), nil)
		acquire(t, s.rival())
		equal(t, "next grant", s.now(), 4*ttl)
	})
}
