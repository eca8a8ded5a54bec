package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/membackend"
)

// slowCells mix patient and impatient callers on one Client, while its server answers every request late.
func slowCells() (cells []cell) {
	for _, kind := range []serverKind{{"memory", newLaggingMemory}, {"polling", newLaggingPolling}} {
		for _, lag := range []time.Duration{50 * ms, 300 * ms, 900 * ms, 1800 * ms, 2500 * ms, 4 * time.Second} {
			for _, impatient := range []caller{
				{wait: 1100 * ms},
				{wait: 3 * time.Second},
				{timeout: 250 * ms},
				{timeout: 2 * time.Second, try: true},
				{timeout: 1200 * ms, canceled: true},
			} {
				for _, meanGap := range []time.Duration{300 * ms, 50 * ms} {
					name := fmt.Sprintf("slow/%s/lag=%v/%v/every=%v", kind.name, lag, impatient, meanGap)
					cells = append(cells, cell{name, func(t *testing.T) *process {
						return overload(t, kind.new(), lag, impatient, meanGap)
					}})
				}
			}
		}
	}
	return cells
}

// overload calls for a new key each time. It then counts the keys that are still locked, before any expires.
// Patient callers come only in the second half, because their replies show that the server is alive.
func overload(t *testing.T, s server, lag time.Duration, impatient caller, meanGap time.Duration) *process {
	const length, aftermath = 24 * time.Second, 20 * time.Second
	patient := caller{timeout: 30 * time.Second}
	p := start(t, s, locker.WithTTL(time.Hour))
	p.lag = lag
	gaps := rand.New(rand.NewPCG(5, 0))
	var calls sync.WaitGroup
	began := time.Now()
	for i := uint64(0); time.Since(began) < length; i++ {
		c := impatient
		if i%10 == 0 && time.Since(began) > length/2 {
			c = patient
		}
		c.key = strconv.FormatUint(i, 10)
		calls.Go(func() { c.call(t.Context(), p, rand.New(rand.NewPCG(6, i))) })
		time.Sleep(time.Duration(gaps.ExpFloat64() * float64(meanGap)))
	}
	calls.Wait()
	time.Sleep(aftermath)

	rival := start(t, s)
	for i := range p.counts.Calls {
		holding, err := rival.client.Inspect(t.Context(), strconv.Itoa(i))
		if err != nil {
			t.Fatal(err)
		}
		if holding.Token != 0 {
			p.counts.KeysLeft++
		}
	}
	return p
}

// late is a request that takes effect at once, but whose reply takes p.lag.
func late[T any](ctx context.Context, p *process, request func(context.Context) (T, error)) (none T, _ error) {
	if err := ctx.Err(); err != nil {
		return none, err
	}
	reply, err := request(context.WithoutCancel(ctx))
	arrival := time.NewTimer(p.lag)
	defer arrival.Stop()
	select {
	case <-arrival.C:
		return reply, err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

func newLaggingMemory() server {
	store := membackend.NewStore()
	return func(_ *testing.T, p *process) locker.Locker { return laggingLocker{remote{store.Locker(), p}} }
}

type laggingLocker struct{ remote }

func (l laggingLocker) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	return late(ctx, l.process, func(ctx context.Context) (locker.Lease, error) { return l.remote.Acquire(ctx, req) })
}

func (l laggingLocker) Release(ctx context.Context, lease locker.Lease) error {
	_, err := late(ctx, l.process, func(ctx context.Context) (locker.Lease, error) { return lease, l.remote.Release(ctx, lease) })
	return err
}

func newLaggingPolling() server {
	rows := newTable()
	return func(t *testing.T, p *process) locker.Locker { return p.poll(t, laggingStore{connection{rows, p}}) }
}

type laggingStore struct{ connection }

func (s laggingStore) Get(ctx context.Context, key string) (casbackend.Entry, error) {
	return late(ctx, s.process, func(ctx context.Context) (casbackend.Entry, error) { return s.connection.Get(ctx, key) })
}

func (s laggingStore) Put(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	return late(ctx, s.process, func(ctx context.Context) (casbackend.Version, error) { return s.connection.Put(ctx, key, old, rec) })
}
