package casbackend_test

import (
	"context"
	"crypto/rand"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/test/faketime"
)

// stalledServer counts the requests that it holds until they are canceled.
type stalledServer struct{ inFlight, idleClosed atomic.Int32 }

func (s *stalledServer) limiter(t *testing.T, grace time.Duration) *casbackend.Limiter {
	l := casbackend.NewLimiter(grace, func() { s.idleClosed.Add(1) })
	t.Cleanup(l.Close)
	return l
}

func (s *stalledServer) send(l *casbackend.Limiter, update bool, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err := casbackend.Send(ctx, l, update, func(ctx context.Context) (int32, error) {
		n := s.inFlight.Add(1)
		defer s.inFlight.Add(-1)
		<-ctx.Done()
		return n, ctx.Err()
	})
	return err
}

func (s *stalledServer) want(t *testing.T, when string, inFlight, idleClosed int32) {
	t.Helper()
	synctest.Wait()
	if n, closed := s.inFlight.Load(), s.idleClosed.Load(); n != inFlight || closed != idleClosed {
		t.Errorf("%s: %d requests in flight and %d calls of closeIdle, want %d and %d", when, n, closed, inFlight, idleClosed)
	}
}

func TestLimiterKeepsSlotsOfAbandonedRequests(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var s stalledServer
		l := s.limiter(t, 2*time.Second)
		for _, lane := range []struct {
			update bool
			slots  int
		}{{false, 8}, {true, 16}} {
			for i := range 30 {
				err := s.send(l, lane.update, time.Millisecond)
				if unsent := i >= lane.slots; !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, locker.ErrRefused) != unsent {
					t.Errorf("request %d (update: %t) = %v, want a timeout (refused: %t)", i, lane.update, err, unsent)
				}
			}
		}
		time.Sleep(time.Second)
		s.want(t, "during the grace period", 24, 0)
		time.Sleep(time.Second)
		s.want(t, "after the grace period", 0, 0)
	})
}

// limitedStore passes the requests of a mapStore through a Limiter.
type limitedStore struct {
	*mapStore
	limiter *casbackend.Limiter
}

func (s limitedStore) Get(ctx context.Context, key string) (casbackend.Entry, error) {
	return casbackend.Send(ctx, s.limiter, false, func(ctx context.Context) (casbackend.Entry, error) { return s.mapStore.Get(ctx, key) })
}

func TestRenewalDoesNotQueueBehindReads(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var s stalledServer
		l := s.limiter(t, time.Hour)
		b, err := casbackend.New(t.Context(), limitedStore{&mapStore{entries: map[string]casbackend.Entry{}}, l}, casbackend.Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer b.Close()
		lease, err := b.Acquire(t.Context(), locker.Request{Key: "k", ID: "id", TTL: time.Minute})
		if err != nil {
			t.Fatal(err)
		}
		for range 8 {
			_ = s.send(l, false, time.Millisecond)
		}
		start := time.Now()
		for range 2 { // the second has an old version, as after a lost reply, and has to read
			if _, err := b.Extend(t.Context(), lease); err != nil || time.Since(start) > 0 {
				t.Errorf("Extend = %v after %v, want success at once", err, time.Since(start))
			}
		}
	})
}

// slowStore is a limitedStore whose writes take a while.
type slowStore struct{ limitedStore }

const slowWrite = 100 * time.Millisecond

func (s slowStore) Put(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	return casbackend.Send(ctx, s.limiter, old != "", func(ctx context.Context) (casbackend.Version, error) {
		time.Sleep(slowWrite)
		return s.mapStore.Put(ctx, key, old, rec)
	})
}

func TestRenewalDoesNotQueueBehindWrites(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var s stalledServer
		store := slowStore{limitedStore{&mapStore{entries: map[string]casbackend.Entry{}}, s.limiter(t, time.Hour)}}
		b, err := casbackend.New(t.Context(), store, casbackend.Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer b.Close()
		leases := make([]locker.Lease, 1+20*16)
		acquire := func(i int) (err error) {
			leases[i], err = b.Acquire(t.Context(), locker.Request{Key: strconv.Itoa(i), ID: rand.Text(), TTL: time.Hour})
			return err
		}
		release := func(i int) error { return b.Release(t.Context(), leases[i]) }
		for i := range leases {
			if err := acquire(i); err != nil {
				t.Fatal(err)
			}
		}
		for _, burst := range []struct {
			name string
			call func(int) error
		}{{"releases", release}, {"grants", acquire}} {
			var calls sync.WaitGroup
			for i := 1; i < len(leases); i++ {
				calls.Go(func() {
					if err := burst.call(i); err != nil {
						t.Error(err)
					}
				})
			}
			synctest.Wait()
			start := time.Now()
			if leases[0], err = b.Extend(t.Context(), leases[0]); err != nil || time.Since(start) > 2*slowWrite {
				t.Errorf("Extend during %s = %v after %v, want success within two writes", burst.name, err, time.Since(start))
			}
			calls.Wait()
			if took := time.Since(start); took > 21*slowWrite {
				t.Errorf("the %s took %v, want all 16 slots in use", burst.name, took)
			}
		}
	})
}

func TestLimiterTimeoutsAndClose(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var s stalledServer
		l, start := s.limiter(t, time.Hour), time.Now()
		if err := s.send(l, false, time.Hour); !errors.Is(err, locker.ErrUnavailable) || errors.Is(err, locker.ErrRefused) || time.Since(start) != 10*time.Second {
			t.Errorf("Send = %v after %v, want an outage with an unknown outcome after 10s", err, time.Since(start))
		}
		s.want(t, "after the request's timeout", 0, 1)
		for range 20 {
			_ = s.send(l, true, 0)
		}
		s.want(t, "after calls whose context was done", 0, 1)
		_ = s.send(l, true, time.Second)
		s.want(t, "after the caller's timeout", 1, 2)
		l.Close()
		s.want(t, "after Close", 0, 2)
		if err := s.send(l, true, time.Second); !errors.Is(err, locker.ErrClosed) || !errors.Is(err, locker.ErrRefused) {
			t.Errorf("Send after Close = %v, want ErrClosed and ErrRefused", err)
		}
	})
}
