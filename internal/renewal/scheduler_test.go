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

	"github.com/locker/locker/internal/faketime"
	"github.com/locker/locker/internal/renewal"
	"github.com/locker/locker/internal/servertest"
)

const (
	ttl      = 15 * time.Second
	interval = ttl / 3
)

type lease struct {
	id       int
	shard    string
	entry    renewal.Entry[*lease]
	deadline time.Time // guarded by fleet.mu
	expiry   *time.Timer
}

// fleet holds leases as a Client does, on a simulated server.
type fleet struct {
	*renewal.Scheduler[*lease]
	serve  func(ctx context.Context, leases []*lease) error
	began  time.Time
	leases []*lease
	calls  sync.WaitGroup

	mu            sync.Mutex
	sent          []time.Duration // when each request was sent
	running, peak int
	lost          map[*lease]bool
	behind        int
}

// newFleet must be called in a synctest bubble.
func newFleet(t *testing.T, batch int, serve func(context.Context, []*lease) error) *fleet {
	f := &fleet{serve: serve, began: time.Now(), lost: make(map[*lease]bool)}
	f.Scheduler = renewal.New(batch, func(r *renewal.Request[*lease]) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.sent = append(f.sent, f.now())
		f.running++
		f.peak = max(f.peak, f.running)
		if r.Behind > 0 {
			f.behind++
		}
		f.calls.Go(func() { f.send(r) })
	})
	t.Cleanup(f.stop)
	return f
}

func (f *fleet) stop() {
	for _, l := range f.leases {
		f.Remove(&l.entry)
		l.expiry.Stop()
	}
	f.calls.Wait()
	f.Stop()
}

func (f *fleet) now() time.Duration { return time.Since(f.began) }

func (f *fleet) until(at time.Duration) {
	time.Sleep(at - f.now())
	synctest.Wait()
}

func (l *lease) term(start time.Time) renewal.Term {
	return renewal.Term{Start: start, Deadline: start.Add(ttl), Interval: interval, Period: interval, Shard: l.shard}
}

// hold adds n leases on a shard.
func (f *fleet) hold(n int, shard string) {
	for range n {
		l := &lease{id: len(f.leases), shard: shard, deadline: time.Now().Add(ttl)}
		f.leases = append(f.leases, l)
		l.expiry = time.AfterFunc(ttl, func() {
			f.Remove(&l.entry)
			f.mu.Lock()
			defer f.mu.Unlock()
			f.lost[l] = true
		})
		f.Add(context.Background(), &l.entry, l, l.term(time.Now()))
	}
}

func (f *fleet) send(r *renewal.Request[*lease]) {
	start := time.Now()
	err := f.serve(r.Context, r.Values)
	results := make([]renewal.Result, len(r.Values))
	f.mu.Lock()
	f.running--
	for i, l := range r.Values {
		switch {
		case r.Context.Err() != nil || f.lost[l]:
		case err != nil:
			results[i].Outcome = renewal.Failed
		default:
			results[i] = renewal.Result{Outcome: renewal.Renewed, Term: l.term(start)}
			if end := start.Add(ttl); end.After(l.deadline) {
				l.deadline = end
				l.expiry.Reset(time.Until(end))
			}
		}
	}
	f.mu.Unlock()
	f.Finish(r, results)
}

// requests counts the requests that were sent in a span of time.
func (f *fleet) requests(from, to time.Duration) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	i, _ := slices.BinarySearch(f.sent, from)
	j, _ := slices.BinarySearch(f.sent, to)
	return j - i
}

// losses counts the lost leases that match, or all of them if match is nil.
func (f *fleet) losses(match func(*lease) bool) (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for l := range f.lost {
		if match == nil || match(l) {
			n++
		}
	}
	return n
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}

func atMost(t *testing.T, what string, got, limit int) {
	t.Helper()
	if got > limit {
		t.Errorf("%s: got %d, want at most %d", what, got, limit)
	}
}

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
		atMost(t, "requests in flight", f.peak, limit)
		atMost(t, "requests during the stall", f.requests(from, to), limit+13) // and one probe per pause
		if batch == 1 {
			atMost(t, "requests in a later TTL", f.requests(to+ttl, to+2*ttl), 2000*4)
		}
		if f.behind != 1 {
			t.Errorf("reported being behind %d times, want 1", f.behind)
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
		atMost(t, "requests in flight", f.peak, limit)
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
				atMost(t, "requests in flight", f.peak, renewal.MaxRequests+1)
			})
		})
	}
}

// Jitter makes the result vary, so the target applies to the median of three rounds.
func TestOverloadKeepsWhatTheServerCanRenew(t *testing.T) {
	servertest.Long(t)
	const perSecond = 250
	const sustainable = perSecond * int(ttl/time.Second)
	round := func(t *testing.T, batch, limit int) (kept int) {
		var mu sync.Mutex
		var free time.Time // the server works in order, also on requests that were canceled
		f := newFleet(t, batch, func(ctx context.Context, leases []*lease) error {
			mu.Lock()
			free = time.Now().Add(max(time.Until(free), 0) + time.Duration(len(leases))*time.Second/perSecond)
			took := time.Until(free)
			mu.Unlock()
			return sleep(ctx, took)
		})
		defer f.stop()
		for range 50 {
			f.hold(2*sustainable/50, "")
			time.Sleep(100 * time.Millisecond)
		}
		f.until(6 * ttl)
		atMost(t, "requests in flight", f.peak, limit)
		if f.behind != 1 {
			t.Errorf("reported being behind %d times, want 1", f.behind)
		}
		return len(f.leases) - f.losses(nil)
	}
	modes(t, func(t *testing.T, batch, limit int) {
		kept := []int{round(t, batch, limit), round(t, batch, limit), round(t, batch, limit)}
		if slices.Sort(kept); kept[1] < sustainable*8/10 {
			t.Errorf("kept %d leases, want a median of 80%% of %d", kept, sustainable)
		}
	})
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

func TestBatchesGrowOnADistantServer(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFleet(t, 512, func(ctx context.Context, _ []*lease) error { return sleep(ctx, time.Second) })
		f.hold(10_000, "") // twice what batches of the first size can renew in time
		f.until(2 * ttl)
		atMost(t, "lost", f.losses(nil), 0)
	})
}

// After a failover to a distant server, replies are slow whatever the size of the batch.
func TestBatchesRegrowAfterTheRoundTripRises(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var f *fleet
		f = newFleet(t, 512, func(ctx context.Context, _ []*lease) error {
			if f.now() < interval+time.Second {
				return sleep(ctx, 2*time.Millisecond)
			}
			return sleep(ctx, time.Second)
		})
		f.hold(1000, "")
		f.until(4 * ttl)
		atMost(t, "lost", f.losses(nil), 0)
	})
}

// Each rise in latency makes a full shard give up more leases, so the size must settle.
func TestQuickReplyOnAFullLinkDoesNotGrowBatches(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var requests, oversized atomic.Int32
		var f *fleet
		f = newFleet(t, 64, func(ctx context.Context, leases []*lease) error {
			if f.now() > 2*interval && len(leases) > 32 {
				oversized.Add(1)
			}
			if requests.Add(1)%20 == 0 {
				return sleep(ctx, time.Millisecond)
			}
			return sleep(ctx, time.Duration(len(leases))*14*time.Millisecond) // only 64 exceed a pause
		})
		f.hold(6000, "")
		f.until(2 * ttl)
		atMost(t, "batches of more than 32", int(oversized.Load()), 0)
	})
}

// A probe overtakes such batches and they are canceled, so no reply shows that they are too large.
func TestBatchesShrinkIfOnlyProbesReturn(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFleet(t, 64, func(ctx context.Context, leases []*lease) error {
			return sleep(ctx, time.Duration(len(leases))*25*time.Millisecond)
		})
		f.hold(1200, "")
		f.until(2 * ttl)
		atMost(t, "lost", f.losses(nil), 0)
	})
}

// One member behind a load balancer is frozen. Smaller batches would only lower the throughput.
func TestHungRequestsDoNotShrinkBatches(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var requests atomic.Int32
		f := newFleet(t, 64, func(ctx context.Context, _ []*lease) error {
			if requests.Add(1)%4 == 0 {
				return sleep(ctx, time.Hour)
			}
			return sleep(ctx, time.Millisecond)
		})
		f.hold(5000, "")
		f.until(2 * ttl)
		atMost(t, "lost", f.losses(nil), 500) // a few batches can hang on every attempt
	})
}

func TestEarliestDeadlineFirst(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var order []int
		var mu sync.Mutex
		turn := make(chan struct{})
		f := newFleet(t, 1, func(ctx context.Context, leases []*lease) error {
			mu.Lock()
			order = append(order, leases[0].id)
			mu.Unlock()
			select {
			case <-turn:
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
			turn <- struct{}{}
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
