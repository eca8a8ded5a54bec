package renewal_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker/internal/renewal"
)

const (
	ttl      = 15 * time.Second
	interval = ttl / 3
)

type lease struct {
	id       int
	shard    string
	ttl      time.Duration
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
	return renewal.Term{Start: start, Deadline: start.Add(l.ttl), Interval: l.ttl / 3, Period: l.ttl / 3, Shard: l.shard}
}

// hold adds n leases on a shard.
func (f *fleet) hold(n int, shard string) { f.holdWithTTL(n, shard, ttl) }

func (f *fleet) holdWithTTL(n int, shard string, ttl time.Duration) {
	for range n {
		l := &lease{id: len(f.leases), shard: shard, ttl: ttl, deadline: time.Now().Add(ttl)}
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
			if end := start.Add(l.ttl); end.After(l.deadline) {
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

func (f *fleet) mostInFlight() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.peak
}

// warnings counts how often the Scheduler has reported that it is behind.
func (f *fleet) warnings() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.behind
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
