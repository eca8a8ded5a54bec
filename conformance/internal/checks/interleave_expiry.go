package checks

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// interleavedAtExpiry looks for a server that checks the owner and acts in separate steps. The
// Network cannot pause a request inside the server, so each call starts just before its lease
// expires, and the rival tries to take the key for as long as the call lasts.
func interleavedAtExpiry(t *trial) {
	const ms = time.Millisecond
	const enough = 3 // well-timed races per scenario
	leads := []time.Duration{2 * ms, 5 * ms, 10 * ms, 15 * ms, 25 * ms}
	scenarios := []scenario{extendOf(heldLease), releaseOf(heldLease), cleanupOf(heldLease)}
	client, rival, observer := t.contender("the client"), t.contender("the rival"), t.contender("the observer")
	var audits sync.WaitGroup
	defer audits.Wait()
	wellTimed := make([]atomic.Int64, len(scenarios))
	races := len(scenarios) * len(leads)
	t.parallel(races, func(i int) {
		s, count := scenarios[i%len(scenarios)], &wellTimed[i%len(scenarios)]
		lead := leads[i/len(scenarios)]
		t.pass(t.TTL * time.Duration(i) / time.Duration(races)) // so that the races do not compete
		for range maxMisses {
			e := &execution{
				ledger: t.ledger(fmt.Sprintf("%s, %v before it expires", s.name, lead)),
				plan:   experiment{scenario: s}, client: client, rival: rival, observer: observer,
			}
			ok := e.raceExpiry(lead)
			audits.Go(e.audit)
			if ok {
				count.Add(1)
			}
			if ok || count.Load() >= enough || t.failed() {
				return
			}
		}
	})
	for i, s := range scenarios {
		if wellTimed[i].Load() < enough && !t.failed() {
			t.Skipf("not exercised in full: %s: the machine was too busy to time the calls", s.name)
		}
	}
}

// raceExpiry starts the call lead before the client's lease expires. It reports whether the race
// was well timed: the call started before the expiry, and neither the grant nor the rival was slow.
func (e *execution) raceExpiry(lead time.Duration) bool {
	began := time.Now()
	e.req = e.request(e.t.TTL)
	e.plan.prepare(e)
	slowest := time.Since(began)
	e.probe(e.rival) // opens its connections
	e.t.pass(remaining(e.lease) - lead)
	inTime, last := remaining(e.lease) > 0, time.Now()
	call := e.start()
	poll(e.t.freed(), func() bool {
		err := e.try(e.rival)
		slowest, last = max(slowest, time.Since(last)), time.Now()
		return err == nil || call.ctx.Err() != nil
	})
	_ = e.await(call) // the call may be in time or not
	e.release(e.client)
	return inTime && slowest < 15*time.Millisecond+5*e.t.rtt
}

// interleavedTakeover delivers a delayed renewal after a takeover has found the lease expired, and
// before the takeover writes. It finds a write that is conditional only on what a renewal leaves
// unchanged, such as the owner or a hash of the record.
func interleavedTakeover(t *trial) {
	t.parallel(3, func(i int) {
		e := t.execution(experiment{scenario: acquireNew}, fmt.Sprintf("A renewal arrives before request %d", i+2))
		l, net := t.open()
		t.warm(l)
		holder := contender{l, "the holder"}
		lease := e.mustAcquire(holder, t.TTL)
		t.pass(remaining(lease) - t.TTL/8)
		net.Hold()
		t.looked("start a renewal just before its lease ended", remaining(lease) > 0)
		renewed := make(chan error, 1)
		t.spawn(func() { renewed <- e.extend(t.ctx, holder, lease) })
		t.pass(remaining(lease) + t.TTL/20)
		call := e.startHeld()
		e.advance(call, i+2)
		e.note("the holder's renewal is delivered")
		net.Heal()
		_ = receive(t, renewed, t.freed(), "the delayed Extend returns") // the ledger judges both results
		e.net.Heal()
		_ = e.await(call)
		e.release(holder)
		e.release(e.client)
	})
}
