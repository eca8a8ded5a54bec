package renewal_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker/internal/renewal"
	"github.com/locker/locker/internal/test/faketime"
)

// modes runs a test without and with batches. Limit is the bound on requests in flight.
func modes(t *testing.T, test func(t *testing.T, batch, limit int)) {
	for name, mode := range map[string]struct{ batch, limit int }{
		"single": {1, renewal.MaxRequests + 1}, "batch": {512, renewal.MaxBatches + 1},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) { test(t, mode.batch, mode.limit) })
		})
	}
}

func TestStallAddsNoLoad(t *testing.T) {
	modes(t, func(t *testing.T, batch, limit int) {
		const from, to = 9 * time.Second, 17 * time.Second
		var f *fleet
		f = newFleet(t, batch, func(ctx context.Context, _ []*lease) error {
			if now := f.now(); now >= from && now < to {
				return sleep(ctx, to-now)
			}
			return sleep(ctx, 2*time.Millisecond)
		})
		f.hold(2000, "")
		f.until(to + 2*ttl)
		atMost(t, "lost", f.losses(nil), 0)
		atMost(t, "requests in flight", f.mostInFlight(), limit)
		atMost(t, "requests during the stall", f.requests(from, to), limit+13) // and one probe per pause
		if batch == 1 {
			atMost(t, "requests in a later TTL", f.requests(to+ttl, to+2*ttl), 2000*4)
		}
		if f.warnings() != 1 {
			t.Errorf("reported being behind %d times, want 1", f.warnings())
		}
	})
}

func TestFailuresAddNoLoad(t *testing.T) {
	modes(t, func(t *testing.T, batch, _ int) {
		const to = ttl - 2*time.Second
		var f *fleet
		f = newFleet(t, batch, func(context.Context, []*lease) error {
			if f.now() < to {
				return errors.New("connection refused")
			}
			return nil
		})
		f.hold(1000, "")
		f.until(2 * ttl)
		atMost(t, "lost", f.losses(nil), 0)
		atMost(t, "requests during the outage", f.requests(0, to), 1000+16+14) // one each, the budget, the probes
	})
}

func TestSilentConnectionsAreLeftBehind(t *testing.T) {
	modes(t, func(t *testing.T, batch, limit int) {
		var f *fleet
		f = newFleet(t, batch, func(ctx context.Context, _ []*lease) error {
			if f.now() < interval+time.Second {
				return sleep(ctx, time.Hour)
			}
			return nil
		})
		f.hold(1000, "")
		f.until(2 * ttl)
		atMost(t, "lost", f.losses(nil), 0)
		atMost(t, "requests in flight", f.mostInFlight(), limit)
	})
}

func TestHungShardLeavesOthersAlone(t *testing.T) {
	modes(t, func(t *testing.T, batch, _ int) {
		f := newFleet(t, batch, func(ctx context.Context, leases []*lease) error {
			if leases[0].shard == "hung" {
				return sleep(ctx, time.Hour)
			}
			return nil
		})
		f.hold(5000, "hung")
		f.hold(100, "healthy")
		f.until(2 * ttl)
		atMost(t, "lost on the healthy shard", f.losses(func(l *lease) bool { return l.shard == "healthy" }), 0)
	})
}

// A backend need not name its shards.
func TestHungLeasesLeaveOthersAlone(t *testing.T) {
	for name, hangs := range map[string]func(*lease) bool{
		"every other": func(l *lease) bool { return l.id%2 == 0 },
		"the oldest":  func(l *lease) bool { return l.id < 1000 },
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := newFleet(t, 1, func(ctx context.Context, leases []*lease) error {
					if hangs(leases[0]) {
						return sleep(ctx, time.Hour)
					}
					return sleep(ctx, time.Millisecond)
				})
				for range 20 {
					f.hold(100, "")
					time.Sleep(100 * time.Millisecond)
				}
				f.until(2 * ttl)
				atMost(t, "healthy leases lost", f.losses(func(l *lease) bool { return !hangs(l) }), 0)
				atMost(t, "requests in flight", f.mostInFlight(), renewal.MaxRequests+1)
			})
		})
	}
}

// A second attempt takes longer than the first here, as it does when the two conflict in a store.
func TestSlowServerIsGivenTime(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var running atomic.Int32
		var f *fleet
		f = newFleet(t, 1, func(ctx context.Context, _ []*lease) error {
			defer running.Add(-1)
			if running.Add(1) > 1 && f.now() < 2*interval || f.now() == 10*interval {
				return sleep(ctx, time.Hour)
			}
			return sleep(ctx, ttl/5)
		})
		f.hold(1, "")
		f.until(20 * interval)
		atMost(t, "lost", f.losses(nil), 0)
		atMost(t, "requests once the latency is known", f.requests(5*interval, 10*interval), 5)
	})
}

// The long leases fill the shard with requests that hang, and that will not be overdue for 50 s.
func TestShortLeaseDoesNotWaitForALongOne(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const longTTL, from, to = 5 * time.Minute, 91 * time.Second, 96 * time.Second
		var f *fleet
		f = newFleet(t, 64, func(ctx context.Context, _ []*lease) error {
			if now := f.now(); now >= from && now < to {
				return sleep(ctx, time.Hour)
			}
			return nil
		})
		f.holdWithTTL(5000, "", longTTL)
		f.until(from + time.Second)
		f.hold(1, "")
		f.until(to + 2*ttl)
		atMost(t, "lost", f.losses(nil), 0)
	})
}

func TestEarliestDeadlineFirst(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var order []int
		var mu sync.Mutex
		proceed := make(chan struct{})
		f := newFleet(t, 1, func(ctx context.Context, leases []*lease) error {
			mu.Lock()
			order = append(order, leases[0].id)
			mu.Unlock()
			select {
			case <-proceed:
			case <-ctx.Done():
			}
			return nil
		})
		for range 2 * renewal.MaxRequests {
			f.hold(1, "")
			time.Sleep(time.Microsecond)
		}
		f.until(interval + time.Millisecond)
		for range renewal.MaxRequests {
			proceed <- struct{}{}
			synctest.Wait()
		}
		if queued := order[renewal.MaxRequests:]; len(queued) != renewal.MaxRequests || !slices.IsSorted(queued) {
			t.Errorf("queued leases were renewed in the order %v", queued)
		}
	})
}

func TestRenewalsAreSpreadAndBatched(t *testing.T) {
	modes(t, func(t *testing.T, batch, _ int) {
		f := newFleet(t, batch, func(context.Context, []*lease) error { return nil })
		f.hold(1000, "")
		f.until(interval)
		atMost(t, "requests", f.requests(0, interval+1), 1000/min(batch, 64)+8)
		if moments := len(slices.Compact(f.sent)); moments < 4 {
			t.Errorf("leases that were granted together were renewed at only %d moments", moments)
		}
	})
}

func TestRemoveWaitsForABatchWithoutCancelingIt(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFleet(t, 8, func(ctx context.Context, _ []*lease) error { return sleep(ctx, time.Second) })
		f.hold(2, "")
		f.until(interval)
		<-f.Remove(&f.leases[0].entry)
		if got := f.now(); got != interval+time.Second {
			t.Errorf("the removed lease was idle at %v", got)
		}
		f.until(2 * interval)
		<-f.Remove(&f.leases[1].entry)
		if got := f.now(); got != 2*interval {
			t.Errorf("a request that nobody awaited ran until %v", got)
		}
	})
}
