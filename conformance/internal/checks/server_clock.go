package checks

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
)

// serverClockChecks look for a backend that uses the client's clock in place of the server's. On
// one machine both show the same time, so the checks delay the network and work out when the clock
// was read.
var serverClockChecks = []check{{
	name:   "server-starts-timer",
	clause: "A lease is timed by the server's clock. A Store must not take Entry.Written from the client.",
	long:   true,
	run:    serverStartsTimer,
}, {
	name: "server-decides-expiry",
	clause: "The server's clock decides whether a lease has expired. A Store must not take Entry.Now " +
		"from the client.",
	run: serverDecidesExpiry,
}}

// serverStartsTimer delays the requests of a holder. A timer on the server cannot start before the
// request arrives, so the key must stay held for that much longer than Start + TTL.
func serverStartsTimer(t *trial) {
	observer := t.contender("the observer")
	t.warm(observer.Locker)
	ops := slices.DeleteFunc(slices.Clone(leaseOps), func(op leaseOp) bool {
		return !op.returnsLease() || !op.offeredBy(observer.Locker)
	})
	extras := slices.Compact([]time.Duration{0, t.overstay()}) // a driver may give up on the longer delay
	var decided atomic.Bool
	t.parallel(len(ops)*len(extras), func(i int) {
		op, extra, seen := ops[i%len(ops)], extras[i/len(ops)], timerMissed
		for try := 0; try < maxMisses && seen == timerMissed; try++ {
			seen = t.delayTimer(op, observer, extra)
		}
		t.looked(fmt.Sprintf("see when %s, delayed by %v, starts the timer", op.name, t.TTL/8+extra), seen != timerMissed)
		if seen != timerNotSet {
			decided.Store(true)
		}
	})
	if !decided.Load() {
		t.Skipf("not exercised: no delayed call has started a timer")
	}
	t.skipIfExpiryHides("a timer that the client starts")
}

// timerSighting is what delayTimer has seen.
type timerSighting uint8

const (
	timerSeen   timerSighting = iota + 1 // the key was tried when only the server's timer could hold it
	timerMissed                          // no try came in time
	timerNotSet                          // the call starts no timer
)

// delayTimer is serverStartsTimer for one operation. It adds extra to the delay.
func (t *trial) delayTimer(op leaseOp, observer contender, extra time.Duration) timerSighting {
	const trips = 3 // that a lease must outlast
	latency, tolerance := t.TTL/8+extra, t.TTL/64
	e := t.execution(experiment{}, op.name+" on a slow network")
	e.holder = observer
	lasts := t.TTL
	if extra > 0 {
		lasts = min(2*t.TTL+trips*extra, t.long)
		e.probe(observer) // a new key can take more requests than a driver waits for
	}
	op.prepare(e, lasts)
	e.req.NoExtend = true
	e.net.Delay(latency, 0)
	delayed := time.Now()
	ctx, cancel := t.timeout(t.watchdog() / 3)
	defer cancel()
	err := op.call(ctx, e)
	switch {
	case err == nil:
	case errors.Is(err, errors.ErrUnsupported):
		return timerNotSet
	case extra == 0 && op.offered == nil:
		t.Fatalf(Liveness, "%s on a slow network: %v", op.name, err)
	default:
		t.Skipf("not exercised in full: %s fails if requests take %v, of which %v allow for the backend's Expiry: %v",
			op.name, latency, extra, err)
	}
	lease, _ := e.claim(e.client)
	if lease.Start.Before(delayed) {
		return timerNotSet // it was set by an earlier request
	}
	t.pass(remaining(lease) + extra)
	lease.Start = lease.Start.Add(latency - tolerance)
	seen := timerMissed
	for remaining(lease) > 0 {
		lateEnough := remaining(lease) <= latency/2 // a client may read its clock a little after Start
		next, held := t.try(observer.Locker, e.key)
		left := remaining(lease)
		if left > 0 && (lateEnough || !held) {
			seen = timerSeen
		}
		if !held {
			if left > 0 {
				t.Errorf(Exclusion, "the timer of %q started at least %v before the request of %s could reach the "+
					"server, so a client whose clock is behind gets a shorter lease than it believes",
					e.key, (left + tolerance).Round(time.Millisecond), op.name)
			}
			t.release(observer.Locker, next)
			break
		}
		t.pass(tolerance)
	}
	return seen
}

// clockReading is when a refused Acquire read the clock, as far as HeldError.Remaining shows.
type clockReading struct {
	afterCall     time.Duration
	beforeRequest bool // the request cannot have reached the server by then
	afterReply    bool // the reply must have left the server by then
	blurred       bool // the calls were too slow to place the reading
}

func (r clockReading) String() string {
	if r.beforeRequest {
		return "before the request was sent"
	}
	return "after the reply arrived"
}

func serverDecidesExpiry(t *trial) {
	const samples = 3 // a busy machine can blur one
	latency := 250*time.Millisecond + 4*t.rtt
	if t.caps.Granularity > latency/8 {
		t.Skipf("the backend reports the remaining time too coarsely")
	}
	holder, _ := t.open()
	control, _ := t.open()
	t.warm(control)
	t.parallel(samples, func(i int) {
		t.pass(time.Duration(i) * 3 * latency) // so that one stall cannot blur every sample
		observer, net := t.open()
		t.warm(observer)
		net.Delay(latency, latency)
		const what = "tell whose clock decides expiry"
		t.looked(what, false)
		for range 4 { // until the pool has stopped growing
			dials := net.Stats().Dials
			reading := t.readClock(holder, control, observer, latency)
			if !reading.beforeRequest && !reading.afterReply {
				t.looked(what, !reading.blurred)
				return
			}
			first := net.Stats().Dials - dials
			key, decides := t.decidesExpiry(holder, control, observer, reading, latency)
			if second := net.Stats().Dials - dials - first; second != first {
				continue // a dial has shifted the timing
			}
			t.looked(what, true)
			if decides {
				t.Errorf(Exclusion, "Acquire judged the expiry of %q by a clock that was read %v, so a client "+
					"whose clock is ahead takes a valid lease", key, reading)
			}
			return
		}
	})
}

// decidesExpiry reports whether a reading of the client's clock decides if a key is held. It is
// harmless if it only yields Remaining. To tell, a lease is made to expire between that reading and
// the moment at which the server sees the request.
func (t *trial) decidesExpiry(
	holder, control, observer locker.Locker, reading clockReading, latency time.Duration,
) (key string, decides bool) {
	lease := t.acquire(holder, t.key(word(8)), ttl(t.TTL+reading.afterCall.Abs()), noExtend)
	expired := time.Now().Add(lease.TTL)
	prompt := t.refused(control, lease.Key)
	if extra := prompt.called.Add(prompt.remaining).Sub(expired); extra > latency/4 {
		t.Skipf("Remaining comes from a clock that was read %v, but a lease outlasts its TTL by %v, "+
			"which hides whether that clock decides expiry", reading, extra.Round(time.Millisecond))
	}
	call := lease.Start.Add(lease.TTL - reading.afterCall + latency/2)
	if reading.beforeRequest {
		call = expired.Add(-reading.afterCall - latency/2)
	}
	t.pass(time.Until(call))
	held := t.isHeld(observer, lease.Key)
	coarse := t.caps.Expiry >= time.Second/2 // less is usually just a waiter's poll
	if held && coarse && time.Now().After(expired) && t.isHeld(control, lease.Key) {
		t.Skipf("Remaining seems to come from a clock that was read %v, but the backend's Expiry is %v, "+
			"which hides whether that clock decides expiry", reading, t.caps.Expiry)
	}
	return lease.Key, held == reading.beforeRequest
}

// readClock lets the observer, whose packets are delayed by latency, ask for a held key. A server
// may keep a lease for longer than its TTL, so the reply is compared with that of control, which has
// no delay.
func (t *trial) readClock(holder, control, observer locker.Locker, latency time.Duration) clockReading {
	lease := t.acquire(holder, t.key(word(8)), ttl(t.long), noExtend)
	defer t.release(holder, lease)
	delayed := t.refused(observer, lease.Key)
	prompt := t.refused(control, lease.Key)
	between := delayed.remaining - prompt.remaining
	earliest, latest := prompt.called.Add(-between), prompt.returned.Add(-between)
	return clockReading{
		afterCall:     earliest.Sub(delayed.called),
		beforeRequest: latest.Before(delayed.called.Add(latency / 2)),
		afterReply:    earliest.After(delayed.returned.Add(-latency / 2)),
		blurred:       latest.Sub(earliest) > latency/2,
	}
}

// timedRefusal is an Acquire that returned a HeldError.
type timedRefusal struct {
	called, returned time.Time
	remaining        time.Duration
}

// refused asks for a held key. It skips the check if the reply has no remaining time.
func (t *trial) refused(l locker.Locker, key string) timedRefusal {
	called := time.Now()
	_, err := l.Acquire(t.ctx, t.request(key, noWait))
	returned := time.Now()
	if !errors.Is(err, locker.ErrHeld) {
		t.Fatalf(t.journal.classify(key), "Acquire of a held key returned %v, want ErrHeld", err)
	}
	held, ok := errors.AsType[*locker.HeldError](err)
	if !ok || held.Remaining == 0 {
		t.Skipf("the backend does not report the remaining time of a held key")
	}
	return timedRefusal{called, returned, held.Remaining}
}
