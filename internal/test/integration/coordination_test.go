package integration

import (
	"context"
	"errors"
	"maps"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
)

// remote returns a fixture for the same server whose clients can be partitioned separately.
func (f fixture) remote() fixture { return newFixture(f.T, f.server) }

// partition cuts the network until the test ends. Its clients must have been created before.
func (f fixture) partition() {
	f.net.Cut()
	f.Cleanup(func() { heal(f.net) })
}

// heal resets the connections first, so that the reset cannot end a lock that is granted afterwards.
func heal(net *conformance.Network) {
	net.Reset()
	net.Heal()
}

func TestPartitionedReaderExpiresAlone(t *testing.T) {
	eachServer(t, func(f fixture) {
		ctx, far, shared := f.Context(), f.remote(), locker.WithShared()
		c := f.client()
		if !c.Locker().Capabilities().Shared {
			f.want(c.Do(ctx, "k", noWork, shared), errors.ErrUnsupported)
			return
		}
		lost, kept := f.acquire(far.client(), "k", shared), f.acquire(c, "k", shared)
		far.partition()
		servertest.Receive(f, lost.Done())
		f.want(lost.Err(), locker.ErrLost)
		f.want(f.client().Do(ctx, "k", noWork, locker.WithNoWait()), locker.ErrHeld)

		writer := background(func() error {
			return c.Do(ctx, "k", func(_ context.Context, l *locker.Lock) error {
				if !errors.Is(kept.Err(), locker.ErrReleased) || l.Token() <= max(lost.Token(), kept.Token()) {
					f.Errorf("the writer has token %d after %d and %d (%v)", l.Token(), lost.Token(), kept.Token(), kept.Err())
				}
				return nil
			})
		})
		for other, limit := f.client(), f.within(timeout); ; { // until the writer waits at the server
			if err := other.Do(limit, "k", noWork, shared, locker.WithNoWait()); err != nil {
				f.want(err, locker.ErrHeld)
				break
			}
		}
		f.want(kept.Release(ctx), nil)
		f.want(servertest.Receive(f, writer), nil)
	})
}

func TestWaitersGetThePermitOfAPartitionedHolder(t *testing.T) {
	eachServer(t, func(f fixture) {
		const n = 10
		ctx, far, permits := f.Context(), f.remote(), locker.WithPermits(n)
		holder, c := f.client(permits), f.client(permits)
		for range n - 1 {
			f.acquire(holder, "pool")
		}
		lost := f.acquire(far.client(permits), "pool")
		holders, err := c.InspectPermits(ctx, "pool", n)
		if f.want(err, nil); len(holders) != n {
			f.Errorf("got %d holders, want %d", len(holders), n)
		}
		f.want(c.Do(ctx, "pool", noWork, locker.WithNoWait()), locker.ErrHeld)
		var waiters sync.WaitGroup
		for range 20 {
			waiters.Go(func() {
				err := c.Do(ctx, "pool", func(_ context.Context, l *locker.Lock) error {
					if l.Slot() != lost.Slot() || lost.Err() == nil {
						f.Errorf("got slot %d, which has a holder", l.Slot())
					}
					return nil
				})
				if err != nil {
					f.Error(err)
				}
			})
		}
		far.partition()
		waiters.Wait()
	})
}

func TestFollowerSeesTheNextLeader(t *testing.T) {
	eachServer(t, func(f fixture) {
		far, c := f.remote(), f.client()
		first := f.acquire(far.client(), "leader")
		var next *locker.Lock
		for held, err := range f.client().Watch(f.within(2*timeout), "leader", 50*time.Millisecond) {
			f.want(err, nil)
			if next == nil && held.Token == first.Token() {
				far.partition()
				next = f.acquire(c, "leader")
			} else if next != nil && held.Token == next.Token() {
				break
			}
		}
		f.want(c.Break(f.Context(), "leader", first.Token()), locker.ErrLost)
		f.want(f.client().Break(f.Context(), "leader", next.Token()), nil)
		servertest.Receive(f, next.Done())
	})
}

func TestPartitionedDoAllCompensatesEveryKey(t *testing.T) {
	eachServer(t, func(f fixture) {
		var got map[string]uint64
		want := make(map[string]uint64)
		err := f.client().DoAll(f.Context(), []string{"a", "b", "c", "d"}, func(ctx context.Context, locks map[string]*locker.Lock) error {
			for key, l := range locks {
				want[key] = l.Token()
			}
			f.partition()
			servertest.Receive(f, ctx.Done())
			heal(f.net)
			return nil
		}, locker.WithCompensation(func(ctx context.Context, _ *locker.LostError) error {
			got = locker.CompensationTokens(ctx)
			return nil
		}))
		if f.want(err, locker.ErrLost); len(got) != 4 || !maps.Equal(got, want) {
			f.Errorf("the compensation got the tokens %v, want %v", got, want)
		}
	})
}
