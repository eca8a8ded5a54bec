package checks

import (
	"errors"
	"time"

	"github.com/locker/locker"
)

// serverClockChecks look for a backend that uses the client's clock in place of the server's. On
// one machine both show the same time, so the checks delay the network and work out when the clock
// was read.
var serverClockChecks = []check{{
	name:   "server-starts-timer",
	clause: "A lease is timed by the server's clock. A Store must not take Entry.Written from the client.",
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
	latency := t.TTL / 8
	observer, _ := t.open()
	t.warm(observer)
	t.parallel(2, func(i int) {
		holder, net := t.open()
		t.warm(holder)
		call, key := "Acquire", t.key(word(8))
		var lease locker.Lease
		if i == 1 {
			call, lease = "Extend", t.acquire(holder, key)
		}
		net.Delay(latency, 0)
		delayed := time.Now()
		var err error
		if i == 0 {
			lease = t.acquire(holder, key, noExtend)
		} else if lease, err = holder.Extend(t.ctx, lease); err != nil {
			t.Fatalf(Liveness, "Extend on a slow network: %v", err)
		}
		if lease.Start.Before(delayed) {
			return // the timer was set by an earlier request
		}
		t.pass(remaining(lease))
		lease.Start = lease.Start.Add(latency * 7 / 8)
		for remaining(lease) > 0 {
			if next, held := t.try(observer, key); !held {
				if left := remaining(lease); left > 0 {
					t.Errorf(Exclusion, "the timer of %q started %v before the request of %s could reach the "+
						"server, so a client whose clock is behind gets a shorter lease than it believes",
						key, (left + latency/8).Round(time.Millisecond), call)
				}
				t.release(observer, next)
				return
			}
			t.pass(latency / 8)
		}
	})
}

// clockReading is when a refused Acquire read the clock, as far as HeldError.Remaining shows.
type clockReading struct {
	afterCall     time.Duration
	beforeRequest bool // the request cannot have reached the server by then
	afterReply    bool // the reply must have left the server by then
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
		for range 4 { // until the pool has stopped growing
			dials := net.Stats().Dials
			reading := t.readClock(holder, control, observer, latency)
			if !reading.beforeRequest && !reading.afterReply {
				return
			}
			first := net.Stats().Dials - dials
			key, decides := t.decidesExpiry(holder, control, observer, reading, latency)
			if second := net.Stats().Dials - dials - first; second != first {
				continue // a dial has shifted the timing
			}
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
	return lease.Key, t.isHeld(observer, lease.Key) == reading.beforeRequest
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
