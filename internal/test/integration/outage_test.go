package integration

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func TestPartition(t *testing.T) {
	eachServer(t, func(f fixture) {
		surviveOutage(f, func() { f.net.Cut() }, func() { heal(f.net) })
	})
}

func TestRestart(t *testing.T) {
	eachServer(t, func(f fixture) {
		var opened <-chan error
		surviveOutage(f, func() {
			f.want(f.server.Kill(f.Context()), nil)
			opened = background(func() error {
				c, err := locker.Open(f.Context(), f.server.URL, locker.WithConnectWait(timeout))
				if err != nil {
					return err
				}
				return c.Close()
			})
		}, func() { f.want(f.server.Start(f.Context()), nil) })
		f.want(servertest.Receive(f, opened), nil)
	})
}

// surviveOutage takes a leader, a DoAll, a semaphore, waiters and a Shutdown through an outage that
// outlasts the TTL.
func surviveOutage(f fixture, begin, end func()) {
	var losses, compensations atomic.Int32
	ctx, stopping, waiter := f.Context(), f.client(), f.client()
	c := f.client(locker.WithMargin(ttl/4), locker.WithObserver(func(_ context.Context, e locker.Event) {
		if e.Kind == locker.EventLoss {
			losses.Add(1)
		}
	}))
	tokens := make(chan uint64, 10)
	hold := func(ctx context.Context, l *locker.Lock) error {
		tokens <- l.Token()
		<-ctx.Done()
		return ctx.Err()
	}
	lead := background(func() error { return c.Lead(ctx, "leader", hold) })
	firstTerm := servertest.Receive(f, tokens)
	all := background(func() error {
		return stopping.DoAll(ctx, []string{"b", "a"}, func(ctx context.Context, locks map[string]*locker.Lock) error {
			return hold(ctx, locks["a"])
		}, locker.WithCompensation(func(context.Context, *locker.LostError) error {
			compensations.Add(1)
			return nil
		}))
	})
	servertest.Receive(f, tokens)
	permits := locker.WithPermits(2)
	one, two := f.acquire(c, "pool", permits), f.acquire(c, "pool", permits)
	f.want(waiter.Do(ctx, "pool", noWork, permits, locker.WithNoWait()), locker.ErrHeld)
	patient := background(func() error { return waiter.Do(ctx, "pool", noWork, permits) })
	impatient := background(func() error { return waiter.Do(ctx, "a", noWork, locker.WithWait(2*ttl)) })
	shutdown := background(func() error { return stopping.Shutdown(ctx) })
	f.want(waiter.Ping(ctx), nil)

	begin()
	f.want(c.Ping(f.within(time.Second)), locker.ErrUnavailable)
	if err := servertest.Receive(f, impatient); !errors.Is(err, locker.ErrUnavailable) || errors.Is(err, locker.ErrHeld) {
		f.Errorf("wait during the outage = %v, want ErrUnavailable and not ErrHeld", err)
	}
	f.want(servertest.Receive(f, all), locker.ErrLost)
	f.want(one.Release(ctx), locker.ErrLost)
	f.want(two.Release(ctx), locker.ErrLost)
	end()

	f.want(servertest.Receive(f, shutdown), nil)
	f.want(servertest.Receive(f, patient), nil)
	if term := servertest.Receive(f, tokens); term <= firstTerm {
		f.Errorf("the second term has token %d, the first had %d", term, firstTerm)
	}
	f.want(c.Ping(ctx), nil)
	f.want(c.Shutdown(f.within(timeout)), nil)
	f.want(servertest.Receive(f, lead), locker.ErrClosed)
	if losses.Load() != 3 || compensations.Load() != 1 {
		f.Errorf("got %d losses and %d compensations, want 3 and 1", losses.Load(), compensations.Load())
	}
}
