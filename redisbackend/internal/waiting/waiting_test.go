package waiting

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/redisbackend/internal/script"
)

// These are the first calls of an outage; see docs/guarantees.md.
func TestOutageEndsAnAcquire(t *testing.T) {
	for _, c := range []struct {
		silent, queued, failover, deadline bool
		least, most                        float64 // seconds
	}{
		{least: 1, most: 1},
		{deadline: true, least: 1, most: 1},
		{queued: true, least: 4, most: 5},
		{failover: true, least: 4, most: 5},
		{failover: true, deadline: true, least: 60, most: 60},
		{failover: true, queued: true, least: 60, most: 60},
		{silent: true, least: 11, most: 13},
		{silent: true, queued: true, least: 11, most: 13},
		{silent: true, deadline: true, least: 60, most: 62},
		{silent: true, failover: true, queued: true, least: 60, most: 62},
	} {
		faketime.Test(t, func(t *testing.T) {
			ctx := t.Context()
			if c.deadline {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, time.Hour)
				defer cancel()
			}
			polls := 0
			loop := Loop{Wake: make(chan struct{}), Quorum: 1, Failover: c.failover}
			loop.Poll = func(ctx context.Context, _ script.Mode) (Outcome, error) {
				polls++
				switch {
				case c.queued && polls == 1:
					return Outcome{Refusal: locker.ErrHeld, Delay: maxPoll}, nil
				case c.silent:
					<-ctx.Done()
					return Outcome{}, ctx.Err()
				}
				return Outcome{}, backend.Unavailable(syscall.ECONNREFUSED)
			}
			began := time.Now()
			_, err := loop.Run(ctx)
			took := time.Since(began)
			if !errors.Is(err, locker.ErrUnavailable) || took.Seconds() < c.least || took.Seconds() > c.most {
				t.Errorf("%+v: got %v after %v", c, err, took)
			}
			if healthy := int(took / maxPoll); c.silent && polls > healthy {
				t.Errorf("%+v: %d polls, but a healthy server would get %d", c, polls, healthy)
			}
		})
	}
}
