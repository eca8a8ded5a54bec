package checks

import (
	"crypto/rand"
	"errors"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
)

// noExtend sets Request.NoExtend.
func noExtend(req *locker.Request) { req.NoExtend = true }

// word returns n random letters and digits, at most 26.
func word(n int) string { return rand.Text()[:n] }

// soon is the time limit for a call that has nothing to wait for.
func (t *trial) soon() time.Duration { return t.rtt + t.slack }

const parallelCalls = 16

// parallel calls f for 0 to n-1, parallelCalls at a time, and ends the check if it has failed.
func (t *trial) parallel(n int, f func(i int)) { t.parallelBy(parallelCalls, n, f) }

// parallelBy is parallel with the given number of callers.
func (t *trial) parallelBy(callers, n int, f func(i int)) {
	var next atomic.Int64
	var group sync.WaitGroup
	for range min(n, callers) {
		group.Go(func() {
			defer t.recovered()
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				f(i)
			}
		})
	}
	group.Wait()
	if t.failed() {
		runtime.Goexit()
	}
}

// many returns how many keys a check uses that would like n.
func (t *trial) many(n int) int {
	if t.Frugal {
		return min(n, parallelCalls)
	}
	return n
}

// upTo is like parallel, but starts no call after d, except for the first parallelCalls. It returns
// the number of calls. Their indexes are consecutive from 0.
func (t *trial) upTo(n int, d time.Duration, f func(i int)) int {
	var calls atomic.Int64
	end := time.Now().Add(d)
	t.parallel(n, func(i int) {
		if i < parallelCalls || t.hasTime(end) {
			f(int(calls.Add(1)) - 1)
		}
	})
	return int(calls.Load())
}

// promptly fails the check if the duration that f returns exceeds limit three times in a row. A
// busy machine may be late once, but a slow backend is late every time.
func (t *trial) promptly(what string, limit time.Duration, f func(try int) time.Duration) {
	const tries = 3
	var took [tries]time.Duration
	for i := range tries {
		if took[i] = f(i); took[i] <= limit {
			return
		}
	}
	t.Errorf(Liveness, "%s took %v; the limit is %v", what, took, limit)
}

// answered repeats a call until its outcome is known. After a reset, each pooled connection may
// fail once.
func (t *trial) answered(call func() error) (err error) {
	t.eventually(t.TTL+t.slack, "the call gets a reply", func() bool {
		err = call()
		return known(err)
	})
	return err
}

// known reports whether err is a definite result, as opposed to an unknown outcome.
func known(err error) bool {
	return err == nil || errors.Is(err, locker.ErrLost) || errors.Is(err, locker.ErrHeld)
}

// receive returns the next value from a channel, and ends the check if none arrives in time.
func receive[T any](t *trial, from <-chan T, within time.Duration, what string) (got T) {
	timer := time.NewTimer(within)
	defer timer.Stop()
	select {
	case got = <-from:
	case <-t.ctx.Done():
		t.interrupted()
	case <-timer.C:
		t.Fatalf(Liveness, "%s: not within %v", what, within)
	}
	return got
}

// expires verifies that the key of an unrenewed lease is held until its TTL ends, and is freed soon
// afterwards.
func (t *trial) expires(observer locker.Locker, lease locker.Lease) {
	t.expiresBy(observer, lease, t.freeAt(lease))
}

// expiresBy is expires with an explicit limit.
func (t *trial) expiresBy(observer locker.Locker, lease locker.Lease, limit time.Time) {
	if t.lasts(observer, lease) {
		next, _ := t.freeWithin(observer, lease.Key, lease.Start, limit.Sub(lease.Start))
		t.release(observer, next)
	}
}

// lasts verifies that the key of an unrenewed lease is held until its TTL ends, and reports whether it was
// still held at the last try. It polls faster towards the end, to find a lock that is freed slightly early.
func (t *trial) lasts(observer locker.Locker, lease locker.Lease) (stillHeld bool) {
	t.looked(probeNearEnd, false)
	for left := early(lease, time.Now()); left > 0; left = early(lease, time.Now()) {
		asked := time.Now()
		got, held := t.try(observer, lease.Key)
		t.lookedAtEnd(lease, asked)
		if !held {
			if left := early(lease, time.Now()); left > 0 {
				t.Errorf(Exclusion, "another client acquired %q (token %d) %v before its TTL of %v ended",
					lease.Key, got.Token, left, lease.TTL)
			}
			t.release(observer, got)
			return false
		}
		t.pass(max(time.Millisecond, min(lease.TTL/10, left/2)))
	}
	return true
}

// inspect returns the holder of key. Without Inspect, it returns no holder and -1 waiters.
func (t *trial) inspect(observer locker.Locker, key string) locker.Holding {
	inspector, ok := locker.As[locker.Inspector](observer)
	if !ok {
		return locker.Holding{Key: key, Waiters: -1}
	}
	holding, err := inspector.Inspect(t.ctx, key)
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		t.Fatalf(Liveness, "inspect %q: %v", key, err)
	} else if err != nil {
		holding = locker.Holding{Key: key, Waiters: -1}
	}
	return holding
}

// waiting waits until n requests for key are queued at the server. If the backend cannot count
// waiters, it waits until each link has sent a request, and then briefly for the link to go quiet.
func (t *trial) waiting(observer locker.Locker, key string, n int, links ...*link) {
	counted := false
	t.eventually(t.TTL+t.slack, "the requests wait at the server", func() bool {
		waiters := t.inspect(observer, key).Waiters
		if counted = waiters >= 0; counted {
			return waiters == n
		}
		return !slices.ContainsFunc(links, func(l *link) bool { return l.net.Stats().Requests == l.requests })
	})
	if !counted {
		for _, l := range links {
			poll(t.slack/5, func() bool { return t.still(l.net) })
		}
	}
}

// still reports whether a Network carries no traffic for a little longer than a round trip.
func (t *trial) still(net *Network) bool {
	before := net.Stats()
	t.pass(20*time.Millisecond + t.rtt)
	return net.Stats() == before
}

// link is a Network with its count of requests before a call.
type link struct {
	net      *Network
	requests int64
}

// asked records the number of requests so far on net.
func asked(net *Network) *link { return &link{net, net.Stats().Requests} }

// beforeWait returns the link to pass to waiting, for a Locker that is about to wait for key. If
// the backend cannot count waiters, it first warms l, so that a handshake is not taken for the
// wait.
func (t *trial) beforeWait(observer locker.Locker, key string, l locker.Locker, net *Network) *link {
	if t.inspect(observer, key).Waiters < 0 {
		if _, warm := t.warmed.LoadOrStore(net, true); !warm {
			t.warm(l)
		}
	}
	return asked(net)
}

// warm makes a Locker open its connections.
func (t *trial) warm(l locker.Locker) { t.release(l, t.acquire(l, t.key("warm/"+word(8)))) }

// withdrawn verifies that no finished request still holds key or waits for it.
func (t *trial) withdrawn(observer locker.Locker, key string) {
	lease, _ := t.freeWithin(observer, key, time.Now(), t.soon())
	t.release(observer, lease)
	if waiters := t.inspect(observer, key).Waiters; waiters > 0 {
		t.Errorf(Liveness, "%d finished requests for %q are still queued", waiters, key)
	}
}

// freesUp verifies that a key becomes free after a fault, although its requests have a long TTL. It
// allows time for a backend that reconnects and cleans up in the background.
func (t *trial) freesUp(observer locker.Locker, key string) {
	lease, _ := t.freeWithin(observer, key, time.Now(), 2*t.freed()+t.caps.Fallback)
	t.release(observer, lease)
}

// isHeld reports whether the observer finds the key held. A free key stays free.
func (t *trial) isHeld(observer locker.Locker, key string) bool {
	lease, held := t.try(observer, key)
	if !held {
		t.release(observer, lease)
	}
	return held
}

// undisturbed verifies that a lease is still held, unchanged and renewable, and releases it.
func (t *trial) undisturbed(l locker.Locker, lease locker.Lease) {
	t.mustBeHeld(l, lease.Key)
	holding := t.inspect(l, lease.Key)
	if holding.Token != 0 && holding.Token != lease.Token {
		t.Errorf(Liveness, "%q was granted with token %d, but the server has %+v", lease.Key, lease.Token, holding)
	}
	if t.exceedsTTL(holding.Remaining, lease) {
		t.Errorf(Liveness, "%q was granted with a TTL of %v, but Holding.Remaining is %v (%s)",
			lease.Key, lease.TTL, holding.Remaining, t.declared())
	}
	if _, err := l.Extend(t.ctx, lease); err != nil {
		t.Errorf(Liveness, "extending the held key %q: %v", lease.Key, err)
	}
	t.release(l, lease)
}
