package casbackend

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/locker/locker"
)

// objectStore has a clock that counts seconds and no floor.
type objectStore struct {
	Store
	mem   *memStore
	ahead time.Duration // of the server that answers reads
}

const testSkew = 500 * time.Millisecond

func (objectStore) ClockError() (resolution, skew time.Duration) { return time.Second, testSkew }

func (s objectStore) round(e Entry) Entry {
	e.Written, e.Now = e.Written.Truncate(time.Second), e.Now.Add(s.ahead).Truncate(time.Second)
	return e
}

func (s objectStore) Get(ctx context.Context, key string) (Entry, error) {
	e, err := s.Store.Get(ctx, key)
	return s.round(e), err
}

func (s objectStore) List(context.Context, string) (page []Entry, next string, _ error) {
	for _, e := range s.mem.all() {
		page = append(page, s.round(e))
	}
	return page, "", nil
}

func (s objectStore) Expired(ctx context.Context, age time.Duration) ([]Entry, error) {
	return s.mem.Expired(ctx, age)
}

func (s objectStore) Prune(ctx context.Context, key string, version Version) error {
	return s.mem.Delete(ctx, []Entry{{Key: key, Version: version}}, 0)
}

// runCoarse is like run, but both Backends use an objectStore.
func runCoarse(t *testing.T, test func(fixture)) {
	t.Helper()
	run(t, func(f fixture) {
		f.b, f.rival = f.open(objectStore{Store: f.link, mem: f.store}), f.open(objectStore{Store: f.store, mem: f.store})
		test(f)
	})
}

func (f fixture) awaitPruning() {
	f.Helper()
	time.Sleep(2 * pruneRetention)
	if left := f.store.all(); len(left) > 0 {
		f.Fatalf("records were not deleted: %v", left)
	}
}

// Each attempt comes from a new process, which has not seen the lease before.
func TestCoarseClockNeverEndsLeaseEarly(t *testing.T) {
	for _, ahead := range []time.Duration{-testSkew, 0, testSkew} {
		for phase := time.Duration(0); phase < time.Second; phase += 333 * time.Millisecond {
			for _, ttl := range []time.Duration{locker.MinTTL, time.Second, 1500 * time.Millisecond} {
				runCoarse(t, func(f fixture) {
					time.Sleep(phase)
					req := request("k")
					req.TTL, req.NoWait = ttl, true
					lease, err := f.b.Acquire(f.Context(), req)
					f.want(err, nil)
					for req.ID, err = "next", locker.ErrHeld; errors.Is(err, locker.ErrHeld); {
						time.Sleep(100 * time.Millisecond)
						_, err = f.open(objectStore{f.store, f.store, ahead}).Acquire(f.Context(), req)
					}
					f.want(err, nil)
					if late := time.Since(lease.Start) - ttl; late < 0 || late > f.b.Capabilities().Expiry {
						f.Errorf("skew %v, phase %v, TTL %v: the key was free %v after the TTL", ahead, phase, ttl, late)
					}
				})
			}
		}
	}
}

func TestCoarseClockFreesReleasedKeyAtOnce(t *testing.T) {
	runCoarse(t, func(f fixture) {
		start := time.Now()
		var last locker.Lease
		for _, b := range []*Backend{f.b, f.rival, f.b} {
			lease := f.acquire(b, "k")
			held, err := b.Inspect(f.Context(), "k")
			f.want(err, nil)
			if lease.Token <= last.Token || held.Remaining != lease.TTL || held.Since.Sub(start).Abs() > time.Second {
				f.Errorf("after token %d, Inspect returned %+v", last.Token, held)
			}
			f.want(b.Release(f.Context(), lease), nil)
			last = lease
		}
		if waited := time.Since(start); waited != 0 {
			f.Errorf("the handoffs took %v", waited)
		}
	})
}

func TestCallsAgreeOnCoarseExpiry(t *testing.T) {
	for late, want := range map[time.Duration]error{time.Second: nil, 2 * time.Second: locker.ErrLost} {
		runCoarse(t, func(f fixture) {
			lease := f.acquire(f.b, "k")
			time.Sleep(lease.TTL + late)
			listed := false
			for _, err := range f.rival.List(f.Context()) {
				f.want(err, nil)
				listed = true
			}
			if listed != (want == nil) {
				f.Errorf("%v after the TTL, listed = %v", late, listed)
			}
			_, err := f.b.Extend(f.Context(), lease)
			f.want(err, want)
		})
	}
}

func TestDelayedCreateGrantsNothing(t *testing.T) {
	runCoarse(t, func(f fixture) {
		_, late := f.strand()
		other := f.acquire(f.rival, "k")
		f.want(f.rival.Release(f.Context(), other), nil)
		f.awaitPruning()
		_, err := late()
		f.want(err, nil)
		start := time.Now()
		if next := f.acquire(f.rival, "k"); next.Token <= other.Token || !next.Start.Equal(start) {
			f.Errorf("token %d after %d, and a wait of %v", next.Token, other.Token, next.Start.Sub(start))
		}
	})
}

// A suspended machine's timers stand still, so no timeout ends its attempt.
func TestTokenIsReadAfterCreate(t *testing.T) {
	runCoarse(t, func(f fixture) {
		var other locker.Lease
		f.link.nextPut = func(deliver putFunc) (Version, error) {
			f.store.setSkew(time.Hour)
			other = f.acquire(f.rival, "k")
			f.store.setSkew(2 * time.Hour)
			f.open(objectStore{Store: f.store, mem: f.store}) // prunes
			return deliver()
		}
		if lease := f.acquire(f.b, "k"); lease.Token <= other.Token {
			f.Errorf("token %d after %d", lease.Token, other.Token)
		}
	})
}

func TestTokensSurviveDeletionByOperator(t *testing.T) {
	runCoarse(t, func(f fixture) {
		f.want(f.b.Release(f.Context(), f.acquire(f.b, "k")), nil)
		time.Sleep(time.Second)
		first := f.acquire(f.b, "k")
		f.want(f.store.Delete(f.Context(), f.store.all(), 0), nil)
		if next := f.acquire(f.rival, "k"); next.Token <= first.Token {
			f.Errorf("token %d after %d", next.Token, first.Token)
		}
	})
}

func TestPrunerKeepsTokenThatIsAheadOfClock(t *testing.T) {
	runCoarse(t, func(f fixture) {
		var last uint64
		for _, skew := range []time.Duration{0, -48 * time.Hour, -48 * time.Hour} {
			f.store.setSkew(skew)
			lease := f.acquire(f.b, "k")
			if lease.Token <= last {
				f.Errorf("token %d after %d", lease.Token, last)
			}
			last = lease.Token
			f.want(f.b.Release(f.Context(), lease), nil)
			if skew != 0 {
				time.Sleep(2 * pruneRetention)
			}
		}
	})
}

func TestPrunerRemovesEveryBatch(t *testing.T) {
	runCoarse(t, func(f fixture) {
		for i := range 450 {
			f.acquire(f.b, strconv.Itoa(i))
		}
		time.Sleep(request("").TTL)
		f.awaitPruning()
	})
}
