package client_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
)

func acquireMany(t *testing.T, c *locker.Client, n int) []*locker.Lock {
	t.Helper()
	locks := make([]*locker.Lock, n)
	for i := range locks {
		var err error
		if locks[i], err = c.Acquire(t.Context(), fmt.Sprint("k", i)); err != nil {
			t.Fatal(err)
		}
	}
	return locks
}

func countEnded(locks []*locker.Lock) (n int) {
	for _, l := range locks {
		if l.Err() != nil {
			n++
		}
	}
	return n
}

// batching is a spy that renews in batches.
type batching struct {
	*spy
	batches atomic.Int32
}

func (b *batching) BatchLimit(l locker.Locker) int {
	if l != b {
		return 0
	}
	return 100
}

func (b *batching) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	b.batches.Add(1)
	results := make([]locker.ExtendResult, len(leases))
	for i, lease := range leases {
		results[i].Lease, results[i].Err = b.Extend(ctx, lease)
	}
	return results
}

func TestBatchLosesOnlyTheLostLock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		b := &batching{spy: newSpy(t)}
		locks := acquireMany(t, newClient(t, b), 50)
		lease := locker.Lease{Key: "k7", ID: b.seen("acquire")[7].req.ID}
		matches(t, b.next.Release(t.Context(), lease), nil)
		b.at(2*ttl + 1)
		equal(t, "batches", b.batches.Load(), 6)
		equal(t, "ended locks", countEnded(locks), 1)
		isLost(t, locks[7].Err(), locks[7], locker.ReasonTaken)
	})
}

func TestReleaseDuringBatchReportsNoFailure(t *testing.T) {
	bubble(t, func(t *testing.T) {
		b := &batching{spy: newSpy(t)}
		b.on("extend", first(travels(100*time.Millisecond, 0)))
		var renewals atomic.Int32
		locks := acquireMany(t, newClient(t, b, locker.WithObserver(func(_ context.Context, e locker.Event) {
			if e.Kind == locker.EventRenew {
				renewals.Add(1)
				matches(t, e.Err, nil)
			}
		})), 2)
		b.at(ttl/3 + time.Millisecond)
		matches(t, locks[0].Release(t.Context()), nil)
		synctest.Wait()
		equal(t, "batches", b.batches.Load(), 1)
		equal(t, "renewal events", renewals.Load(), 1)
	})
}

type unwrapping struct{ locker.Locker }

func (u unwrapping) Unwrap() locker.Locker { return u.Locker }

func TestBatchesDoNotBypassWrappers(t *testing.T) {
	for name, wrap := range map[string]func(*batching) locker.Locker{
		"embedded":    func(b *batching) locker.Locker { return struct{ *batching }{b} },
		"with Unwrap": func(b *batching) locker.Locker { return unwrapping{b} },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				b := &batching{spy: newSpy(t)}
				locks := acquireMany(t, newClient(t, wrap(b)), 10)
				b.at(2 * ttl)
				equal(t, "batches", b.batches.Load(), 0)
				equal(t, "ended locks", countEnded(locks), 0)
			})
		})
	}
}

// Calls that ignore their context keep their places, so most locks stay in the scheduler's queue.
func TestExpiryDoesNotWaitForTheScheduler(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.on("extend", always(ignoresContext(2*ttl, 0)))
		locks := acquireMany(t, c, 1000)
		s.at(validFor)
		synctest.Wait()
		for _, l := range locks {
			select {
			case <-l.Done():
			default:
				t.Fatalf("%s is not done at its deadline", l.Key())
			}
		}
		equal(t, "renewals", len(s.seen("extend")), 257)
	})
}

func TestSlowObserverDoesNotDelayRenewals(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithObserver(func(_ context.Context, e locker.Event) {
			if e.Kind == locker.EventRenew {
				time.Sleep(ttl)
			}
		}))
		locks := acquireMany(t, c, 600)
		s.at(2 * ttl)
		equal(t, "ended locks", countEnded(locks), 0)
	})
}

// lateness records Event.Late of each renewal.
type lateness struct {
	mu   sync.Mutex
	late []time.Duration
}

func (l *lateness) observe(_ context.Context, e locker.Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e.Kind == locker.EventRenew {
		l.late = append(l.late, e.Late)
	}
}

func (l *lateness) seen() []time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.late)
}

func TestRenewalEventSaysHowLate(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var events lateness
		s, c := setup(t, locker.WithObserver(events.observe))
		s.on("extend", always(travels(time.Second, 0)))
		acquireMany(t, c, 2000)
		s.at(ttl)
		if worst := slices.Max(events.seen()); worst < time.Second {
			t.Errorf("renewals that waited for each other were at most %v late", worst)
		}
	})
}

func TestRetryIsNotLate(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var events lateness
		s, c := setup(t, locker.WithObserver(events.observe))
		s.on("extend", first(delivered, hung))
		acquire(t, c)
		s.at(8 * time.Second)
		equal(t, "late after a silence", events.seen(), seconds(0, 0))
	})
	for _, locks := range []int{1, 1000} {
		bubble(t, func(t *testing.T) {
			var events lateness
			s, c := setup(t, locker.WithObserver(events.observe))
			acquireMany(t, c, locks)
			s.store.SetAvailable(false)
			s.at(ttl)
			if late := events.seen(); len(late) < 2 || slices.Max(late) > 0 {
				t.Errorf("with %d locks in an outage, %d renewals were up to %v late", locks, len(late), slices.Max(late))
			}
		})
	}
}

func TestFallingBehindIsLoggedOnce(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var logs bytes.Buffer
		s, c := setup(t, locker.WithLogger(slog.New(slog.NewTextHandler(&logs, nil))))
		s.on("extend", always(travels(time.Second, 0)))
		acquireMany(t, c, 2000)
		s.at(3 * ttl)
		matches(t, c.Close(), nil)
		equal(t, "warnings", strings.Count(logs.String(), "falling behind"), 1)
	})
}

func TestCloseBoundsItsReleases(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.on("release", always(travels(time.Millisecond, 0)))
		releaseWhenDone(acquireMany(t, c, 1000)...)
		matches(t, c.Close(), nil)
		equal(t, "releases in flight", slices.Index(s.moments("release"), time.Millisecond), 128)
		equal(t, "locks left", len(s.store.Holdings()), 0)
	})
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithReleaseTimeout(2*time.Second))
		s.on("release", always(hung))
		releaseWhenDone(acquireMany(t, c, 1000)...)
		matches(t, c.Close(), nil)
		equal(t, "closed at", s.now(), 2*time.Second)
	})
}

func TestExpiredLocksAreCleanedUpSlowly(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithoutHeartbeat())
		s.on("release", always(travels(time.Second, 0)))
		acquireMany(t, c, 1000)
		s.at(ttl + 9500*time.Millisecond)
		equal(t, "releases in ten rounds", len(s.seen("release")), 40)
		matches(t, c.Close(), nil)
		equal(t, "closed at", s.now(), ttl+14500*time.Millisecond)
	})
}

func TestPingsShareAFewKeys(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.on("release", always(travels(time.Millisecond, 0)))
		var pings sync.WaitGroup
		for range 500 {
			pings.Go(func() { matches(t, c.Ping(t.Context()), nil) })
		}
		pings.Wait()
		keys := make(map[string]bool)
		for _, call := range s.seen("acquire") {
			keys[call.req.Key] = true
		}
		equal(t, "keys", len(keys), 16+1)
	})
}

func TestPingWorksWhileTheSharedKeysAreHeld(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		for i := range 16 {
			_, err := s.next.Acquire(t.Context(), locker.Request{Key: fmt.Sprint("locker-ping/", i), ID: fmt.Sprint(i), TTL: time.Hour})
			matches(t, err, nil)
		}
		matches(t, c.Ping(t.Context()), nil)
		equal(t, "elapsed", s.now(), 0)
	})
}

// halfDown is a spy with two shards. Releases hang on the one whose keys end in an odd digit.
type halfDown struct{ *spy }

func (halfDown) Shard(lease locker.Lease) string { return fmt.Sprint(lease.Key[len(lease.Key)-1] % 2) }

func (h halfDown) Release(ctx context.Context, lease locker.Lease) error {
	if h.Shard(lease) == "1" {
		<-ctx.Done()
	}
	return h.spy.Release(ctx, lease)
}

func TestCloseReleasesLocksOnHealthyShards(t *testing.T) {
	bubble(t, func(t *testing.T) {
		h := halfDown{newSpy(t)}
		c := newClient(t, h)
		releaseWhenDone(acquireMany(t, c, 1000)...)
		matches(t, c.Close(), nil)
		equal(t, "locks left", len(h.store.Holdings()), 500)
	})
}
