package checks

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

// loadChecks verify that a backend adds no load while its server is in trouble, and recovers. A safe
// backend can fail them, so they are only warnings unless the harness sets StrictLoad.
var loadChecks = []check{{
	name: "load-stall",
	clause: "Hundreds of locks survive a stall of a quarter of the TTL. Requests, connections and " +
		"goroutines stay bounded, and return to normal afterwards.",
	advisory: loadAdvice,
	run:      loadStall,
}, {
	name:     "load-timeouts",
	clause:   "Calls that time out during a stall do not open more and more connections.",
	advisory: loadAdvice,
	run:      loadTimeouts,
}, {
	name:     "load-silent-connections",
	clause:   "If every existing connection goes silent while new ones work, calls succeed again.",
	advisory: loadAdvice,
	run:      loadSilentConnections,
}, {
	name: "load-starvation",
	clause: "A client that keeps retaking a key does not starve another, even if it uses short " +
		"waits or permits.",
	advisory: loadAdvice,
	run:      loadStarvation,
}, {
	name:     "load-uncontended-reader",
	clause:   "If there is no writer, a reader sends no more requests than a writer does for a free key.",
	needs:    needShared,
	advisory: loadAdvice,
	run:      uncontendedReader,
}}

// connsPerServer is how many connections one Locker may open to each server during a load check.
const connsPerServer = 32

// limitDials ends the check if more than connsPerServer connections per server were made since
// before. Closed connections count too, because a stalled server has yet to serve them. Stopping at
// the limit keeps the check from using up the server's connections.
func (t *trial) limitDials(net *Network, before faultnet.Stats, during string) {
	limit := connsPerServer * net.Servers()
	if dials := net.Stats().Dials - before.Dials; dials > limit {
		t.Fatalf(Hygiene, "%s opened %d connections, want at most %d", during, dials, limit)
	}
}

// stallTTL is the shortest TTL of load-stall. It makes the stall long enough to trigger a driver's
// own timeouts and retries, and keeps the rate of renewals too low to disturb other checks.
const stallTTL = 8 * time.Second

// stallRun is the state of load-stall.
type stallRun struct {
	*trial
	net   *Network
	locks []*watched

	// requests and bytes are the traffic that renews each lock once on a healthy network.
	requests, bytes float64
}

func loadStall(t *trial) {
	ttl := (stallTTL + t.TTL - 1).Truncate(t.TTL)
	client, spy, net := t.spied(locker.WithTTL(ttl))
	r := &stallRun{trial: t, net: net}
	r.holdLocks(client, t.many(256))
	locks := len(r.locks)
	r.measureRenewals(spy, ttl)
	goroutines := backendGoroutines(t.id)

	// Start the stall just before the next renewal is due, a third of the TTL after the last.
	next := slices.MinFunc(r.locks, func(a, b *watched) int { return a.Deadline().Compare(b.Deadline()) })
	t.pass(time.Until(next.Deadline()) - ttl*2/3 - ttl/16)
	before, tries := net.Stats(), spy.tries.Load()
	net.Hang()
	heal := time.AfterFunc(ttl/4, net.Heal)
	defer heal.Stop()
	r.observe(ttl/5, 2, "the stall")
	// A renewal in flight may need a few goroutines, and one more for each server.
	if n, limit := backendGoroutines(t.id), goroutines+locks*(4+net.Servers()); n > limit {
		t.Errorf(Hygiene, "the stall raised the number of goroutines from %d to %d, want at most %d",
			goroutines, n, limit)
	}
	r.observe(ttl/20+ttl*2/3, 6, "the recovery")
	exercised := spy.tries.Load() > tries
	r.observe(ttl/3, 3, "the renewal interval after the recovery")
	t.limitDials(net, before, "the stall and the recovery")
	if !poll(ttl, func() bool { return backendGoroutines(t.id) <= goroutines+locks/2 }) {
		t.Errorf(Hygiene, "%d goroutines remain after the stall, up from %d:\n%s",
			backendGoroutines(t.id), goroutines, goroutinesOf(t.id))
	}
	t.parallel(locks, func(i int) {
		if err := r.locks[i].Release(t.ctx); err != nil {
			t.Errorf(Liveness, "releasing a lock after the stall: %v", err)
		}
	})
	if !exercised {
		t.Skipf("not exercised: no renewal was due")
	}
}

// holdLocks acquires up to n locks. It stops early at the limit on connections, so that the stall
// still takes place.
func (r *stallRun) holdLocks(client *locker.Client, n int) {
	r.locks = make([]*watched, n)
	r.parallel(n, func(i int) {
		withinLimit := r.net.Stats().Dials <= connsPerServer*r.net.Servers()
		if i < parallelCalls || withinLimit {
			r.locks[i] = r.hold(client, r.key(strconv.Itoa(i)))
		}
	})
	r.locks = slices.DeleteFunc(r.locks, func(lock *watched) bool { return lock == nil })
	stats, limit := r.net.Stats(), connsPerServer*r.net.Servers()
	if r.freesOnDisconnect() {
		limit += len(r.locks) // each lock may have a session of its own
	}
	if stats.Dials > limit {
		r.Errorf(Hygiene, "acquiring many locks opened %d connections, want at most %d", stats.Dials, limit)
	}
	if len(r.locks) < n {
		r.Logf("only %d locks are stalled, because they took %d connections", len(r.locks), stats.Dials)
	}
}

// measureRenewals waits for one round of renewals and records its traffic.
func (r *stallRun) measureRenewals(spy *spy, ttl time.Duration) {
	locks := int64(len(r.locks))
	before, renewals := r.net.Stats(), spy.renewals.Load()
	r.eventually(ttl, "every lock is renewed on a healthy network", func() bool {
		r.limitDials(r.net, before, "renewing many locks")
		return spy.renewals.Load() >= renewals+locks
	})
	after, rounds := r.net.Stats(), float64(spy.renewals.Load()-renewals)/float64(locks)
	r.requests = float64(after.Requests-before.Requests) / rounds
	r.bytes = float64(after.BytesUp-before.BytesUp) / rounds
}

// observe waits for d. It fails the check if a lock is lost, or if the client sends more than it
// needs for the given number of rounds of renewals.
func (r *stallRun) observe(d time.Duration, rounds float64, phase string) {
	before, began := r.net.Stats(), time.Now()
	for time.Since(began) < d {
		r.pass(min(d/10, d-time.Since(began)))
		r.limitDials(r.net, before, phase)
	}
	after := r.net.Stats()
	rounds *= float64(time.Since(began)) / float64(d) // a busy machine may have overslept

	// Batching varies with timing, so only an excess of both requests and bytes counts. The
	// allowance is for handshakes and keepalives.
	requests, bytes := float64(after.Requests-before.Requests), float64(after.BytesUp-before.BytesUp)
	r.Logf("%s: %.0f requests, where renewing every lock once takes %.0f", phase, requests, r.requests)
	allowance := float64(2 * connsPerServer * max(1, r.net.Servers()))
	if requests > rounds*r.requests+allowance && bytes > rounds*r.bytes {
		r.Errorf(Hygiene, "%s caused %.0f requests of %.0f bytes in all, want at most %.0f times the "+
			"%.0f requests and %.0f bytes that renew every lock once",
			phase, requests, bytes, rounds, r.requests, r.bytes)
	}
	lost := slices.DeleteFunc(slices.Clone(r.locks), func(l *watched) bool { return l.Err() == nil })
	if len(lost) > 0 {
		r.Fatalf(Liveness, "%d of %d locks were lost by the end of %s, such as: %v",
			len(lost), len(r.locks), phase, lost[0].Err())
	}
}

func loadTimeouts(t *trial) {
	const (
		callers = 8
		calls   = 25 // by each caller
		timeout = 50 * time.Millisecond
	)
	l, net := t.open()
	t.warm(l)
	before := net.Stats()
	if before.Dials == 0 {
		t.Skipf("the backend has no connections")
	}
	var sent [callers][]locker.Request
	net.Hang()
	t.parallel(callers, func(i int) {
		for range calls {
			t.limitDials(net, before, "calls that timed out during a stall")
			req := t.request(t.key(word(8)), noWait)
			sent[i] = append(sent[i], req)
			ctx, cancel := t.timeout(timeout)
			_, _ = l.Acquire(ctx, req) // other checks verify the error
			<-ctx.Done()
			cancel()
		}
	})
	net.Heal()
	t.parallel(callers, func(i int) {
		for _, req := range sent[i] {
			_ = t.answered(func() error { return l.Release(t.ctx, locker.Lease{Key: req.Key, ID: req.ID}) })
		}
	})
	t.warm(l)
}

func loadSilentConnections(t *trial) {
	const callers = 4
	l, net := t.open()
	t.parallel(callers, func(int) { t.warm(l) })
	if net.Stats().Dials == 0 {
		t.Skipf("the backend has no connections")
	}
	net.Silence()
	began, limit := time.Now(), defaultTTL+5*t.slack
	t.parallel(callers, func(int) {
		// One success could be luck, if a pool still has silent connections.
		for successes := 0; successes < 3; successes++ {
			late := time.Since(began) > limit
			err := t.cycle(l, time.Second+t.soon())
			if err != nil && late {
				t.Fatalf(Liveness, "calls still fail %v after the connections went silent: %v", limit, err)
			} else if err != nil {
				successes = -1
				t.pass(t.slack / 5)
			}
		}
	})
	t.Logf("calls recovered after %v", time.Since(began).Round(time.Millisecond))
}

// cycle acquires, extends and releases a new key within d. After a failure the lease is left to
// expire.
func (t *trial) cycle(l locker.Locker, d time.Duration) error {
	ctx, cancel := t.timeout(d)
	defer cancel()
	lease, err := l.Acquire(ctx, t.request(t.key(word(8)), noWait))
	if err != nil {
		return err
	}
	_, err = l.Extend(ctx, lease)
	return errors.Join(err, l.Release(ctx, lease))
}

func loadStarvation(t *trial) {
	limit := defaultTTL
	if !t.caps.Fair {
		limit = min(max(limit, 50*t.caps.Fallback), t.watchdog()*2/3)
	}
	rivals := []struct {
		name    string
		permits int
		opts    []locker.Option
	}{
		{"without a limit on its waits", 1, nil},
		{"with short waits", 1, []locker.Option{locker.WithWait(200 * time.Millisecond)}},
		{"with permits", 2, nil},
	}
	starved := make([]string, len(rivals))
	t.parallel(len(rivals), func(i int) {
		if t.starves(rivals[i].permits, rivals[i].opts, limit) {
			starved[i] = rivals[i].name
		}
	})
	if starved = slices.DeleteFunc(starved, func(s string) bool { return s == "" }); len(starved) > 0 {
		t.Errorf(Liveness, "a client waited in vain for %v while another kept retaking the key %s",
			limit, strings.Join(starved, ", and "))
	}
}

// starves reports whether a client waits longer than limit for a key while a rival with the given
// options keeps retaking all of its permits.
func (t *trial) starves(permits int, opts []locker.Option, limit time.Duration) bool {
	// The lock is held for long, so that a poll rarely hits the gap between two grants by luck.
	const hold = time.Second
	key, common := t.key(word(8)), []locker.Option{locker.WithTTL(t.long), locker.WithPermits(permits)}
	rival, _ := t.client(append(common, opts...)...)
	waiter, _ := t.client(common...)

	var loops sync.WaitGroup
	defer loops.Wait()
	ctx, stop := context.WithCancel(t.ctx)
	defer stop()
	holding := make(chan struct{}, permits)
	for range permits {
		loops.Go(func() {
			granted := sync.OnceFunc(func() { holding <- struct{}{} })
			for ctx.Err() == nil {
				lock, err := rival.Acquire(ctx, key)
				if err != nil {
					t.wait(ctx.Done(), t.slack/5)
					continue
				}
				granted()
				t.wait(ctx.Done(), hold)
				_ = lock.Release(t.ctx) // other checks verify the result
			}
		})
	}
	for range permits {
		receive(t, holding, limit, "the rival acquires a free key")
	}
	lock, err := waiter.Acquire(t.ctx, key, locker.WithWait(limit))
	if err == nil {
		err = lock.Release(t.ctx)
	}
	if err != nil && !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf(Liveness, "waiting for a busy key: %v", err)
	}
	return errors.Is(err, context.DeadlineExceeded)
}
