package integration

import (
	"context"
	"testing"
	"time"

	"github.com/locker/locker"
)

// A minimum hold and running work both keep their locks for longer than the TTL during a shutdown.
func TestShutdownKeepsLocks(t *testing.T) {
	eachServer(t, func(f fixture) {
		c, rival := f.client(), f.client()
		start := time.Now()
		f.want(c.Do(f.Context(), "period", noWork, locker.WithMinHold(2*ttl)), nil)
		work := f.acquire(c, "work")
		f.want(c.Do(work.Context(), "work", noWork), locker.ErrHeld) // nested
		f.want(c.Shutdown(f.within(time.Millisecond)), context.DeadlineExceeded)
		f.want(context.Cause(work.Context()), locker.ErrClosed)

		f.acquire(rival, "period")
		if held := time.Since(start); held < 2*ttl*99/100 {
			f.Errorf("the minimum hold ended after %v, want %v", held, 2*ttl)
		}
		f.want(rival.Do(f.Context(), "work", noWork, locker.WithNoWait()), locker.ErrHeld)
		f.want(work.Release(f.Context()), nil)
		f.acquire(rival, "work")
	})
}
