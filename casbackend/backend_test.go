package casbackend

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
)

type putFunc func() (Version, error)

// link counts the requests to a Store and hides its optional interfaces.
type link struct {
	Store
	requests int
	nextPut  func(deliver putFunc) (Version, error) // replaces one Put
}

func (l *link) Get(ctx context.Context, key string) (Entry, error) {
	l.requests++
	return l.Store.Get(ctx, key)
}

func (l *link) Put(ctx context.Context, key string, old Version, rec Record) (Version, error) {
	l.requests++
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
	synctest.Test(t, func(t *testing.T) {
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
	time.Sleep(retention + 2*collectInterval)
	if left := f.store.all(); len(left) > 0 {
		f.Fatalf("records were not deleted: %v", left)
	}
}

// strand makes an Acquire fail while its write is still in flight.
func (f fixture) strand(key string) (cleanUp locker.Lease, late putFunc) {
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
		if n := f.link.requests; n < 33 || n > 45 {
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
		if waited > 1300*time.Millisecond || f.link.requests > 7 {
			f.Errorf("the wait took %v and %d requests", waited, f.link.requests)
		}
	})
}

func TestBusyProcessYields(t *testing.T) {
	run(t, func(f fixture) {
		const limit = time.Minute
		start, served := time.Now(), make(chan error, 1)
		lease := f.acquire(f.b, "k")
		go func() {
			req := request("k")
			req.TTL = time.Second
			_, err := f.open(&link{Store: f.store}).Acquire(f.Context(), req)
			served <- err
		}()
		for len(served) == 0 && time.Since(start) < limit {
			time.Sleep(200 * time.Millisecond)
			f.want(f.b.Release(f.Context(), lease), nil)
			lease = f.acquire(f.b, "k")
		}
		f.want(<-served, nil)
		if waited := time.Since(start); waited >= limit {
			f.Errorf("the other process waited for %v", waited)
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
		if f.link.requests > 0 {
			f.Errorf("%d requests for an empty key", f.link.requests)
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
			cleanUp, late := f.strand("k")
			f.want(f.b.Release(f.Context(), cleanUp), nil)
			_, err := late()
			f.want(err, ErrConflict)
		}
	})
}

func TestCleanUpUndoesWriteThatOvertakesIt(t *testing.T) {
	run(t, func(f fixture) {
		cleanUp, late := f.strand("k")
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
		cleanUp, late := f.strand("k")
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
