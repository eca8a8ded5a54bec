//go:build linux

package command

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
)

// The lock is never renewed here. All times count from its grant, and leave out a suspend.
func TestTimeLeftForTheJob(t *testing.T) {
	const (
		s        = time.Second
		ttl      = 100 * s
		grace    = 30 * s
		deadline = 99*s - 2*time.Millisecond
		midTick  = resumeCheck / 2
	)
	for _, c := range []struct {
		name                            string
		start, maxHold, revoke, suspend time.Duration
		term, kill                      time.Duration
	}{
		{name: "expiry", term: deadline - grace, kill: deadline},
		{name: "start in grace", start: 80 * s, term: 80 * s, kill: deadline},
		{name: "early max hold", maxHold: 10 * s, term: 10 * s, kill: 10*s + grace},
		{name: "late max hold", maxHold: 90 * s, term: deadline - grace, kill: deadline},
		{name: "early revocation", revoke: 10 * s, term: 10 * s, kill: 10*s + grace},
		{name: "late revocation", revoke: 90 * s, term: deadline - grace, kill: deadline},
		{name: "suspend", suspend: 20*s - midTick, term: 20 * s, kill: 20 * s},
		{name: "suspend after max hold", maxHold: 10 * s, suspend: 20*s - midTick, term: 10 * s, kill: 20 * s},
		{name: "suspend after revocation", revoke: 10 * s, suspend: 20*s - midTick, term: 10 * s, kill: 20 * s},
	} {
		t.Run(c.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				backend := membackend.New()
				m := &machine{Locker: unrenewable{backend}, system: clock.System()}
				j := &job{clock: m, expiring: make(chan *locker.Lock, 1)}
				j.key, j.argv, j.permits = "k", []string{"job"}, 1
				j.ttl, j.grace, j.maxHold = ttl, grace, c.maxHold
				client, err := locker.New(m, j.clientOptions(slog.New(slog.DiscardHandler), 0)...)
				servertest.Must(t, err)
				defer client.Close()
				healthy, err := client.Acquire(t.Context(), "healthy", locker.WithTTL(time.Hour), locker.WithMaxHold(time.Hour))
				servertest.Must(t, err)
				lock, err := client.Acquire(t.Context(), j.key)
				servertest.Must(t, err)
				j.locks = []*locker.Lock{healthy, lock}
				if c.revoke > 0 {
					time.AfterFunc(c.revoke, func() {
						if err := backend.Break(t.Context(), locker.Holding{Key: j.key, Token: lock.Token()}); err != nil {
							t.Error(err)
						}
					})
				}
				if c.suspend > 0 {
					time.AfterFunc(c.suspend, func() { m.slept.Store(int64(ttl)) })
				}

				time.Sleep(c.start)
				term, kill := signalTimes(j, 2*ttl)
				if got := c.start + term; got != c.term {
					t.Errorf("the job is told to stop after %v, want %v", got, c.term)
				}
				if got := c.start + kill; got != c.kill {
					t.Errorf("the job is killed after %v, want %v", got, c.kill)
				}
			})
		})
	}
}

type unrenewable struct{ locker.Locker }

func (unrenewable) Extend(context.Context, locker.Lease) (locker.Lease, error) {
	return locker.Lease{}, locker.ErrUnavailable
}

// signalTimes stands in for the supervisor. It returns when that would first signal a child that
// starts now, and when it would kill it. Neither time exceeds limit.
func signalTimes(j *job, limit time.Duration) (term, kill time.Duration) {
	j.recheckExpiring()
	began, stop := time.Now(), make(chan time.Duration)
	defer background(func(ctx context.Context) { j.watchLocks(ctx, stop) })()
	term, kill = limit, limit
	for {
		select {
		case left := <-stop:
			term = min(term, time.Since(began))
			kill = min(kill, time.Since(began)+left)
		case <-time.After(kill - time.Since(began)):
			return term, kill
		}
	}
}
