package casbackend

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
)

const collectInterval = retention / 2

type putFunc func() (Version, error)

// link counts the requests to a Store and hides its optional interfaces.
type link struct {
	Store
	requests atomic.Int32
	nextPut  func(deliver putFunc) (Version, error) // replaces one Put
}

func (l *link) Get(ctx context.Context, key string) (Entry, error) {
	l.requests.Add(1)
	return l.Store.Get(ctx, key)
}

func (l *link) Put(ctx context.Context, key string, old Version, rec Record) (Version, error) {
	l.requests.Add(1)
	deliver := func() (Version, error) { return l.Store.Put(ctx, key, old, rec) }
	if intercept := l.nextPut; intercept != nil {
		l.nextPut = nil
		return intercept(deliver)
	}
	return deliver()
}

// fixture has two Backends on one store. Only the rival deletes records.
type fixture struct {
	*testing.T
	store    *memStore
	link     *link
	b, rival *Backend
}

func run(t *testing.T, test func(fixture)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		f := fixture{T: t, store: newMemStore()}
		f.link = &link{Store: f.store}
		f.b, f.rival = f.open(f.link), f.open(f.store)
		test(f)
	})
}

func (f fixture) open(store Store) *Backend {
	b, err := New(f.Context(), store, Options{})
	f.want(err, nil)
	f.Cleanup(func() { f.want(b.Close(), nil) })
	return b
}

func (f fixture) want(got, want error) {
	f.Helper()
	if !errors.Is(got, want) {
		f.Fatalf("got %v, want %v", got, want)
	}
}

func request(key string) locker.Request {
	return locker.Request{Key: key, ID: rand.Text(), TTL: 5 * time.Minute}
}

func (f fixture) acquire(b *Backend, key string) locker.Lease {
	f.Helper()
	lease, err := b.Acquire(f.Context(), request(key))
	f.want(err, nil)
	return lease
}

func (f fixture) awaitDeletion() {
	f.Helper()
	f.rival.wakeCollector()
	time.Sleep(retention + 2*collectInterval)
	if left := f.store.all(); len(left) > 0 {
		f.Fatalf("records were not deleted: %v", left)
	}
}

// strand makes an Acquire fail while its write is still in flight.
func (f fixture) strand() (cleanUp locker.Lease, late putFunc) {
	const key = "k"
	f.link.nextPut = func(deliver putFunc) (Version, error) {
		late = deliver
		return "", io.EOF
	}
	req := request(key)
	_, err := f.b.Acquire(f.Context(), req)
	f.want(err, io.EOF)
	return locker.Lease{Key: key, ID: req.ID}, late
}

func TestIdleWaiterPollsSlowly(t *testing.T) {
	run(t, func(f fixture) {
		f.acquire(f.rival, "k")
		ctx, cancel := context.WithTimeout(f.Context(), 10*time.Second)
		defer cancel()
		_, err := f.b.Acquire(ctx, request("k"))
		f.want(err, locker.ErrHeld)
		f.want(err, context.DeadlineExceeded)
		if n := f.link.requests.Load(); n < 33 || n > 45 {
			f.Errorf("%d requests in 10s, want 33 to 45", n)
		}
	})
}

func TestHandoffNeedsNoPoll(t *testing.T) {
	run(t, func(f fixture) {
		for key, next := range map[string]*Backend{"local": f.b, "watched": f.rival} {
			first := f.acquire(f.b, key)
			go func() {
				synctest.Wait()
				_ = f.b.Release(f.Context(), first)
			}()
			if waited := f.acquire(next, key).Start.Sub(first.Start); waited != 0 {
				f.Errorf("the %s handoff took %v", key, waited)
			}
		}
	})
}

type failingWatcher struct{ Store }

func (failingWatcher) Watch(context.Context, string, Version) error { return io.EOF }

func TestFailingWatcherFallsBackToPolling(t *testing.T) {
	run(t, func(f fixture) {
		first := f.acquire(f.rival, "k")
		time.AfterFunc(time.Second, func() { _ = f.rival.Release(f.Context(), first) })
		waited := f.acquire(f.open(failingWatcher{f.link}), "k").Start.Sub(first.Start)
		if waited > 1300*time.Millisecond || f.link.requests.Load() > 9 {
			f.Errorf("the wait took %v and %d requests", waited, f.link.requests.Load())
		}
	})
}

func TestShortWaitSeesRelease(t *testing.T) {
	run(t, func(f fixture) {
		first := f.acquire(f.rival, "k")
		time.AfterFunc(20*time.Millisecond, func() { _ = f.rival.Release(f.Context(), first) })
		if waited := f.acquire(f.b, "k").Start.Sub(first.Start); waited > 50*time.Millisecond {
			f.Errorf("the wait took %v", waited)
		}
	})
}

func TestOnlyUnknownOutcomesNeedWithdrawal(t *testing.T) {
	run(t, func(f fixture) {
		for putErr, refused := range map[error]bool{io.EOF: false, locker.ErrRefused: true} {
			f.link.nextPut = func(putFunc) (Version, error) { return "", putErr }
			if _, err := f.b.Acquire(f.Context(), request("k")); errors.Is(err, locker.ErrRefused) != refused {
				f.Errorf("after %v from Put, Acquire returned %v", putErr, err)
			}
		}
		f.acquire(f.rival, "k")
		ctx, cancel := context.WithTimeout(f.Context(), time.Second)
		defer cancel()
		_, err := f.b.Acquire(ctx, request("k"))
		f.want(err, locker.ErrRefused)
		if !f.b.RefusesFor(f.b) {
			f.Error("a Client would withdraw the refused request")
		}
	})
}

func TestIdleBackendSendsNothing(t *testing.T) {
	run(t, func(f fixture) {
		lease := f.acquire(f.rival, "k")
		time.Sleep(collectInterval - time.Second)
		f.want(f.rival.Release(f.Context(), lease), nil)
		time.Sleep(retention + 2*collectInterval + 2*time.Second)
		scans := f.store.scans.Load()
		time.Sleep(time.Hour)
		if more, left := f.store.scans.Load()-scans, f.store.all(); more > 0 || len(left) > 0 {
			f.Errorf("%d requests while idle, and %d records left", more, len(left))
		}
	})
}

// undeletable reports the same expired record forever.
type undeletable struct {
	Store
	scans atomic.Int32
}

func (u *undeletable) Expired(context.Context, time.Duration) ([]Entry, error) {
	u.scans.Add(1)
	time.Sleep(time.Millisecond)
	return []Entry{{Key: "k", Version: "v", Written: time.Now().Add(-time.Hour), Now: time.Now()}}, nil
}

func (*undeletable) Delete(context.Context, []Entry, uint64) error { return nil }

func TestUndeletableRecordCausesNoBusyLoop(t *testing.T) {
	run(t, func(f fixture) {
		store := &undeletable{Store: f.store}
		b, err := New(f.Context(), store, Options{})
		f.want(err, nil)
		defer b.Close()
		time.Sleep(time.Minute)
		if scans := store.scans.Load(); scans < 2 || scans > 10 {
			f.Errorf("%d scans, want two in each of a few rounds", scans)
		}
	})
}

func TestExtendBatch(t *testing.T) {
	run(t, func(f fixture) {
		if f.b.BatchLimit(f.b) != 0 || f.rival.BatchLimit(struct{ *Backend }{f.rival}) != 0 || f.rival.BatchLimit(f.rival) < 2 {
			f.Error("want batches only with a Renewer and without a wrapper")
		}
		for name, b := range map[string]*Backend{"Put": f.b, "Renew": f.rival} {
			var leases []locker.Lease
			for i := range 2*maxRenewals + 1 {
				leases = append(leases, f.acquire(b, name+strconv.Itoa(i)))
			}
			f.want(b.Break(f.Context(), locker.Holding{Key: leases[1].Key, Token: leases[1].Token}), nil)
			leases[2].TTL *= 2
			time.Sleep(time.Second)
			b.ExtendBatch(f.Context(), leases) // as if the reply was lost
			time.Sleep(time.Second)
			for i, result := range b.ExtendBatch(f.Context(), leases) {
				held, err := b.Inspect(f.Context(), leases[i].Key)
				if i == 1 {
					f.want(result.Err, locker.ErrLost)
				} else if f.want(errors.Join(err, result.Err), nil); held.Remaining != leases[i].TTL || time.Since(result.Lease.Start) != 0 {
					f.Fatalf("%s: lease %d has %v left", name, i, held.Remaining)
				}
			}
		}
		if n := f.store.renewals.Load(); n != 6 {
			f.Errorf("%d calls of Renew, want 6", n)
		}
	})
}

func TestReleaseOfExpiredLeaseDefeatsDelayedRenewal(t *testing.T) {
	run(t, func(f fixture) {
		lease := f.acquire(f.b, "k")
		f.link.nextPut = func(deliver putFunc) (Version, error) {
			time.Sleep(lease.TTL)
			f.want(f.b.Release(f.Context(), lease), locker.ErrLost)
			_, err := deliver()
			f.want(err, ErrConflict)
			return "", err
		}
		_, err := f.b.Extend(f.Context(), lease)
		f.want(err, locker.ErrUnavailable)
	})
}

func TestInvalidRequestIsWithdrawnLocally(t *testing.T) {
	run(t, func(f fixture) {
		f.want(f.b.Release(f.Context(), locker.Lease{ID: "id"}), nil)
		if f.link.requests.Load() > 0 {
			f.Errorf("%d requests for an empty key", f.link.requests.Load())
		}
	})
}

func TestExpiryIgnoresClockSkew(t *testing.T) {
	for _, skew := range []time.Duration{-48 * time.Hour, 48 * time.Hour} {
		run(t, func(f fixture) {
			f.store.setSkew(skew)
			first := f.acquire(f.rival, "k")
			if waited := f.acquire(f.b, "k").Start.Sub(first.Start); waited.Truncate(time.Second) != first.TTL {
				f.Errorf("with a skew of %v, a lease of %v lasted %v", skew, first.TTL, waited)
			}
		})
	}
}

func TestCleanUpDefeatsWriteInFlight(t *testing.T) {
	run(t, func(f fixture) {
		for range 2 { // without a record, and then with one
			cleanUp, late := f.strand()
			f.want(f.b.Release(f.Context(), cleanUp), nil)
			_, err := late()
			f.want(err, ErrConflict)
		}
	})
}

func TestCleanUpUndoesWriteThatOvertakesIt(t *testing.T) {
	run(t, func(f fixture) {
		cleanUp, late := f.strand()
		f.link.nextPut = func(deliver putFunc) (Version, error) {
			_, err := late()
			f.want(err, nil)
			return deliver()
		}
		f.want(f.b.Release(f.Context(), cleanUp), nil)
		if e := f.store.all()[0]; e.held() {
			f.Errorf("the key is still held: %+v", e)
		}
	})
}

func TestLateCreateFailsAfterDeletion(t *testing.T) {
	run(t, func(f fixture) {
		cleanUp, late := f.strand()
		other := f.acquire(f.rival, "k")
		before := f.store.all()[0]
		f.want(f.b.Release(f.Context(), cleanUp), nil)
		if f.store.all()[0] != before {
			f.Error("the clean-up rewrote another holder's record")
		}
		f.want(f.rival.Release(f.Context(), other), nil)
		f.awaitDeletion()
		_, err := late()
		f.want(err, ErrConflict)
	})
}

func TestSlowAttemptIsNotAGrant(t *testing.T) {
	run(t, func(f fixture) {
		f.link.nextPut = func(deliver putFunc) (Version, error) {
			time.Sleep(retention)
			return deliver()
		}
		_, err := f.b.Acquire(f.Context(), request("k"))
		f.want(err, locker.ErrUnavailable)
	})
}

func TestTokensSurviveDeletionAndClockSetBack(t *testing.T) {
	run(t, func(f fixture) {
		var last uint64
		for _, skew := range []time.Duration{0, -time.Hour, -48 * time.Hour} {
			f.store.setSkew(skew)
			lease := f.acquire(f.b, "k")
			if lease.Token <= last {
				f.Errorf("token %d after %d", lease.Token, last)
			}
			last = lease.Token
			f.want(f.b.Release(f.Context(), lease), nil)
			f.awaitDeletion()
		}
	})
}

func TestRepeatedReleaseAfterSuccessor(t *testing.T) {
	run(t, func(f fixture) {
		lease := f.acquire(f.b, "k")
		f.link.nextPut = func(deliver putFunc) (Version, error) {
			_, _ = deliver()
			return "", io.EOF
		}
		f.want(f.b.Release(f.Context(), lease), io.EOF)
		next := f.acquire(f.rival, "k")
		f.want(f.b.Release(f.Context(), lease), nil)
		f.want(f.rival.Release(f.Context(), next), nil)
	})
}

func TestRecordsStayBounded(t *testing.T) {
	run(t, func(f fixture) {
		const interval = 20 * time.Millisecond
		f.b = f.rival
		held := f.acquire(f.b, "held")
		for i := range 5000 {
			f.want(f.b.Release(f.Context(), f.acquire(f.b, strconv.Itoa(i))), nil)
			time.Sleep(interval)
		}
		if n, limit := len(f.store.all()), int((retention+collectInterval)/interval)+1; n > limit {
			f.Errorf("%d records, want at most %d", n, limit)
		}
		f.want(f.b.Release(f.Context(), held), nil)
	})
}

// blockedRow is a Renewer that cannot write one record, as if another transaction had locked it.
type blockedRow struct {
	*memStore
	key string
}

func (s *blockedRow) Put(ctx context.Context, key string, old Version, rec Record) (Version, error) {
	if key == s.key {
		<-ctx.Done()
		return "", ctx.Err()
	}
	return s.memStore.Put(ctx, key, old, rec)
}

func (s *blockedRow) Renew(ctx context.Context, entries []Entry) ([]Version, error) {
	versions, err := s.memStore.Renew(ctx, entries[1:])
	return append([]Version{""}, versions...), err
}

func TestBlockedRecordDoesNotHoldUpItsBatch(t *testing.T) {
	run(t, func(f fixture) {
		store := &blockedRow{memStore: f.store}
		b := f.open(store)
		leases, start := []locker.Lease{f.acquire(b, "blocked"), f.acquire(b, "other")}, time.Now()
		store.key = "blocked"
		results := b.ExtendBatch(f.Context(), leases)
		f.want(results[0].Err, locker.ErrUnavailable)
		if f.want(results[1].Err, nil); time.Since(start) > batchPatience {
			f.Errorf("the batch took %v", time.Since(start))
		}
	})
}

// refusesReads has an outage from its first Put on.
type refusesReads struct {
	Store
	down atomic.Bool
}

func (s *refusesReads) Get(ctx context.Context, key string) (Entry, error) {
	if s.down.Load() {
		return Entry{}, errors.Join(locker.ErrUnavailable, locker.ErrRefused)
	}
	return s.Store.Get(ctx, key)
}

func (s *refusesReads) Put(context.Context, string, Version, Record) (Version, error) {
	s.down.Store(true)
	return "", ErrTransient
}

func TestRefusedReadAfterUnknownWriteNeedsWithdrawal(t *testing.T) {
	run(t, func(f fixture) {
		_, err := f.open(&refusesReads{Store: f.store}).Acquire(f.Context(), request("k"))
		if f.want(err, locker.ErrUnavailable); errors.Is(err, locker.ErrRefused) {
			f.Errorf("%v matches ErrRefused, although the write may have taken effect", err)
		}
	})
}
