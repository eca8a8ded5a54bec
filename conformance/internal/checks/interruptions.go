package checks

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

// interruptionChecks verify what a call returns when it is cut short, and what it leaves behind.
var interruptionChecks = []check{{
	name: "errors-are-not-answers",
	clause: "If a connection is reset or the context is canceled during any request of a call, the call " +
		"returns an error or the true result. A damaged reply to an Acquire of a held key is not a grant. " +
		"A proxy's error does not make Inspect or List report a free key, or Extend a lost lock. " +
		"A plain ErrHeld, a Refuser's ErrRefused and a withdrawal each leave nothing behind.",
	long: true,
	run:  errorsAreNotAnswers,
}, {
	name: "cancel-blocked",
	clause: "A call returns promptly when its context is canceled, even while it reconnects or " +
		"waits for a busy connection.",
	run: cancelBlocked,
}, {
	name: "refused-wait",
	clause: "A Refuser's wait that fails with ErrRefused leaves nothing in the queue. RefusesFor is " +
		"false for any Locker but the receiver.",
	run: refusedWait,
}, {
	name:   "abandoned-acquire",
	clause: "The key becomes free again if a client vanishes after any request of an Acquire.",
	run:    abandonedAcquire,
}}

// maxRequests is how many requests of a call are interrupted, one at a time.
const maxRequests = 5

// interruption is a way to cut short a call that is paused before one of its requests.
type interruption string

const (
	resetBeforeRequest interruption = "a reset that loses the request"
	resetBeforeReply   interruption = "a reset that loses the reply"
	cancellation       interruption = "a cancellation"
	truncatedReply     interruption = "a truncated reply"
	gatewayError       interruption = "a proxy's error in place of the reply"
)

// interruptedCall is a scenario with a check of the call's result.
type interruptedCall struct {
	scenario
	acquires bool           // the call is an Acquire
	holds    bool           // the client holds the key before the call
	damage   []interruption // what is also done to its replies
	verify   func(e *execution, err error)
}

// interruptions returns the ways in which the call is cut short.
func (c interruptedCall) interruptions() []interruption {
	return append([]interruption{cancellation, resetBeforeRequest, resetBeforeReply}, c.damage...)
}

var interruptedCalls = []interruptedCall{
	{scenario: acquireNew, acquires: true, verify: verifyAcquire},
	{
		scenario: acquireHeld, acquires: true, damage: []interruption{truncatedReply, gatewayError},
		verify: func(*execution, error) {}, // the ledger reports a grant
	},
	{scenario: extendOf(longLease), holds: true, damage: []interruption{gatewayError}, verify: verifyExtend},
	{scenario: extendOf(renewedLease), holds: true, verify: verifyExtend},
	{scenario: releaseOf(longLease), holds: true, verify: verifyRelease},
	{scenario: releaseOf(renewedLease), holds: true, verify: verifyRelease},
	{scenario: cleanupOf(longLease), holds: true, verify: verifyRelease},
	{scenario: readOf("Inspect", inspectFinds), damage: []interruption{gatewayError}, verify: verifyRead},
	{scenario: readOf("List", listFinds), damage: []interruption{gatewayError}, verify: verifyRead},
}

var (
	longLease = leaseState{name: "a held lease", held: true, prepare: func(e *execution) {
		e.lease = e.mustAcquire(e.client, e.t.long)
		e.req.ID = e.lease.ID
	}}
	// renewedLease is an outdated copy, as a caller has after the reply to an Extend was lost.
	renewedLease = leaseState{name: "a lease that was renewed since", held: true, prepare: func(e *execution) {
		longLease.prepare(e)
		e.confirm(e.client)
	}}
)

func errorsAreNotAnswers(t *trial) {
	const workers = 3
	guard, _ := t.open()
	held := t.acquire(guard, t.key("held"), ttl(t.long))
	defer t.release(guard, held)
	deadline := time.Now().Add(min(t.watchdog(), t.long) / 2)
	var finished atomic.Int32 // workers
	t.parallel(workers, func(worker int) {
		l, net := t.open()
		client, rival := contender{l, "the client"}, t.contender("the rival")
		t.repliesMatch(l, held.Key) // opens the connections of a pool
		for i := worker; i < len(interruptedCalls); i += workers {
			c, paused := interruptedCalls[i], true
			for n := 1; n <= maxRequests && paused; n++ {
				for _, how := range c.interruptions() {
					if !t.hasTime(deadline) {
						t.Skipf("not exercised in full: out of time at %s", c.name)
					}
					if t.failed() || c.holds && how != cancellation && t.caps.EarlyFree&locker.EarlyFreeDisconnect != 0 {
						continue
					}
					e := &execution{
						ledger: t.ledger(fmt.Sprintf("%s, with %s at request %d", c.name, how, n)),
						plan:   experiment{scenario: c.scenario}, client: client, net: net, rival: rival,
					}
					if paused = e.interrupt(c, n, how); !paused {
						break
					}
					if i == worker && n == 1 && how == cancellation {
						t.repliesMatch(l, held.Key)
					}
					t.recovers(l, held.Key)
				}
			}
		}
		last := finished.Add(1) == workers // by now, one of them has seen the protocol
		if last && !t.failed() {
			t.missingRoute(client, rival, net)
		}
	})
}

// badGateway is faultnet.BadGateway, and notes the protocol.
func (t *trial) badGateway(reply []byte) []byte {
	if faultnet.IsHTTP(reply) {
		t.speaksHTTP.Store(true)
	}
	return faultnet.BadGateway(reply)
}

// interrupt runs c and cuts it short at request n. It reports whether the call got that far.
func (e *execution) interrupt(c interruptedCall, n int, how interruption) (paused bool) {
	e.req = e.request(e.t.long)
	c.prepare(e)
	call := e.startHeld()
	if paused = e.advance(call, n); paused {
		e.note("the call is interrupted")
		switch how {
		case cancellation:
			call.cancel()
			if !e.t.wait(call.returned, e.t.soon()+e.t.slack) {
				e.failf(Liveness, "the call did not return when its context was canceled")
			}
		case resetBeforeReply:
			e.deliver()
			if c.holds {
				e.probe(e.rival) // overwrites the record of a release
			}
			fallthrough
		case resetBeforeRequest:
			e.disconnect(e.client, e.net)
		case truncatedReply:
			e.deliver()
			e.net.DamageReplies(faultnet.Truncate)
		case gatewayError:
			e.deliver()
			e.net.DamageReplies(e.t.badGateway)
		}
	}
	e.net.Heal()
	err := e.await(call)
	c.verify(e, err)
	e.release(e.rival)
	_, claimed := e.claim(e.client)
	e.release(e.client)
	if c.acquires && !claimed { // it failed, or the ledger ignored a lease that began before the reset
		e.withdraw(e.client, e.req.ID, err)
	}
	if paused && (c.acquires || c.holds) {
		e.mustBeFree(e.rival, "every lease was released, and every request was refused or withdrawn")
	}
	return paused
}

// recovers waits until l works again. It then asks for a held key, because a client that has kept
// the connection of an abandoned request may mistake the old reply for the new one.
func (t *trial) recovers(l locker.Locker, held string) {
	for range 2 {
		err := t.answered(func() error {
			req := t.request(held, noWait)
			_, err := l.Acquire(t.ctx, req)
			if !known(err) {
				_ = l.Release(t.ctx, locker.Lease{Key: req.Key, ID: req.ID}) // the request expires anyway
			}
			return err
		})
		if !errors.Is(err, locker.ErrHeld) {
			t.Fatalf(t.journal.classify(held), "after an interrupted call, Acquire of the held key %q returned %v",
				held, err)
		}
	}
	t.eventually(t.TTL+t.slack, "calls succeed after an interrupted one", func() bool {
		return t.cycle(l, t.TTL+t.slack) == nil
	})
}

func verifyAcquire(e *execution, err error) {
	switch {
	case err == nil:
		e.probe(e.rival)
	case errors.Is(err, locker.ErrHeld), errors.Is(err, locker.ErrLost):
		e.failf(Hygiene, "Acquire of a free key returned %v", err)
	case isRefusal(e.client.Locker, err):
		e.settle() // a request that was held back arrives now
		if !e.isFree() {
			e.failf(Liveness, "Acquire returned ErrRefused, but its request took the key: %v", err)
		}
	}
}

func verifyExtend(e *execution, err error) {
	if errors.Is(err, locker.ErrLost) {
		e.failf(Hygiene, "Extend of a held lease returned %v", err)
	}
	e.probe(e.rival)
}

func verifyRelease(e *execution, err error) {
	if !known(err) {
		err = e.t.answered(func() error { return e.await(e.start()) })
	}
	if err != nil {
		e.failf(Hygiene, "Release of a held lease returned %v, want nil", err)
	} else if !e.isFree() {
		e.failf(Liveness, "Release returned nil, but the key is still held")
	}
}

// isFree reports whether the rival can soon take the key. Other servers of a cluster may lag.
func (e *execution) isFree() bool {
	return poll(2*e.t.soon(), func() bool { return !e.probe(e.rival) })
}

var errNotFound = errors.New("the held key is reported as free")

// readOf is a call that looks up a key which the rival holds.
func readOf(name string, finds func(context.Context, locker.Locker, string) (bool, error)) scenario {
	return scenario{name: name + " of a held key", prepare: acquireHeld.prepare, call: func(ctx context.Context, e *execution) error {
		found, err := finds(ctx, e.client.Locker, e.key)
		if err == nil && !found {
			return errNotFound
		}
		return err
	}}
}

func inspectFinds(ctx context.Context, l locker.Locker, key string) (bool, error) {
	inspector, ok := locker.As[locker.Inspector](l)
	if !ok {
		return false, errors.ErrUnsupported
	}
	holding, err := inspector.Inspect(ctx, key)
	return holding.Token != 0, err
}

func listFinds(ctx context.Context, l locker.Locker, key string) (bool, error) {
	lister, ok := locker.As[locker.Lister](l)
	if !ok {
		return false, errors.ErrUnsupported
	}
	for holding, err := range lister.List(ctx) {
		if err != nil || holding.Key == key {
			return err == nil, err
		}
	}
	return false, nil
}

func verifyRead(e *execution, err error) {
	if errors.Is(err, errNotFound) {
		e.failf(Hygiene, "%s returned no error, but %v", e.plan.scenario.name, err)
	}
}

func cancelBlocked(t *trial) {
	blocks := []struct {
		name  string
		block func(net *Network, busy func())
	}{
		{"the server hangs", func(net *Network, _ func()) { net.Hang() }},
		{"a dial hangs", func(net *Network, _ func()) { net.Cut(); net.Reset() }},
		{"a new connection hangs", func(net *Network, _ func()) { net.Hang(); net.Reset() }},
		{"other calls occupy the connections", func(net *Network, busy func()) { net.Cut(); busy() }},
	}
	t.parallel(len(blocks), func(i int) {
		l, net := t.open()
		lease := t.acquire(l, t.key(word(8)), ttl(2*t.TTL))
		var others sync.WaitGroup
		defer others.Wait()
		ctx, stop := context.WithCancel(t.ctx)
		defer stop()
		blocks[i].block(net, func() {
			for range 24 {
				others.Go(func() { _, _ = l.Acquire(ctx, t.request(t.key(word(8)), noWait)) })
			}
			t.pass(t.slack / 5)
		})
		defer net.Heal()
		defer net.Reset() // drops the blocked requests
		t.cancels("Acquire while "+blocks[i].name, func(ctx context.Context) error {
			_, err := l.Acquire(ctx, t.request(t.key(word(8))))
			return err
		})
		for _, r := range renewers(l) {
			t.cancels(r.method+" while "+blocks[i].name, func(ctx context.Context) error {
				_, err := r.Extend(ctx, lease)
				return err
			})
		}
		t.cancels("Release while "+blocks[i].name, func(ctx context.Context) error { return l.Release(ctx, lease) })
	})
}

// cancels verifies that a blocked call returns Canceled soon after its context, which has no
// deadline, is canceled. The context has a cause, which net/http returns in place of Canceled. A
// call may also fail by itself, even just then, so it gets several tries.
func (t *trial) cancels(what string, call func(context.Context) error) {
	const tries = 4
	var wrong []error
	for range tries {
		ctx, cancel := context.WithCancelCause(t.ctx)
		returned := make(chan struct{})
		var err error
		t.spawn(func() {
			defer close(returned)
			err = call(ctx)
		})
		blocked := !t.wait(returned, 60*time.Millisecond)
		cancel(errors.New("the caller's own cause"))
		if limit := t.soon() + t.slack; !t.wait(returned, limit) {
			t.Fatalf(Liveness, "%s did not return within %v after its context was canceled", what, limit)
		}
		if errors.Is(err, context.Canceled) {
			return
		}
		if blocked && !known(err) {
			wrong = append(wrong, err)
		}
	}
	if len(wrong) >= tries-1 {
		t.Errorf(Hygiene, "%s was canceled and returned %v, want Canceled", what, wrong[0])
	}
}

// isRefusal reports whether a Client would take err from l to mean that there is nothing to withdraw.
func isRefusal(l locker.Locker, err error) bool {
	return errors.Is(err, locker.ErrRefused) && faultnet.Refuses(l)
}

func refusedWait(t *trial) {
	holder, _ := t.open()
	l, net := t.open()
	for layer := range layers(l) {
		if r, ok := layer.(locker.Refuser); ok && r.RefusesFor(&struct{ locker.Locker }{layer}) {
			t.Errorf(Hygiene, "%T.RefusesFor is true for a Locker that embeds it, which may have more to withdraw", layer)
		}
	}
	held := t.acquire(holder, t.key(""), ttl(t.long))
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	req, result := t.request(held.Key, ttl(t.long)), make(chan error, 1)
	before := t.beforeWait(holder, held.Key, l, net)
	t.spawn(func() { _, err := l.Acquire(ctx, req); result <- err })
	t.waiting(holder, held.Key, 1, before)
	net.Cut() // the waiter cannot leave the queue any more
	cancel()
	err := receive(t, result, t.TTL+t.slack, "a canceled Acquire returns")
	t.release(holder, held)
	if isRefusal(l, err) && !poll(t.soon(), func() bool { return !t.isHeld(holder, held.Key) }) {
		t.Errorf(Liveness, "the wait for %q returned ErrRefused, but its request blocks the key: %v", held.Key, err)
	}
	net.Heal()
	if !leavesNothing(l, err) {
		_ = t.answered(func() error { return l.Release(t.ctx, locker.Lease{Key: req.Key, ID: req.ID}) })
	}
	t.freesUp(holder, held.Key)
}

func abandonedAcquire(t *trial) {
	observer := t.contender("the observer")
	t.parallel(maxRequests-1, func(i int) {
		e := t.execution(experiment{scenario: acquireNew}, fmt.Sprintf("A client vanishes after request %d", i+1))
		e.advance(e.startHeld(), i+2)
		e.net.Cut()
		e.note("the client is partitioned")
		e.forfeit(e.client)
		if !e.take(observer) {
			e.failf(Liveness, "the key of an abandoned Acquire is still held long after its TTL of %v", t.TTL)
		}
		e.release(observer)
	})
}

// repliesMatch finds a connection whose replies are one request behind. It inspects a held key and
// then an unused one, each often enough to go through a small pool.
func (t *trial) repliesMatch(l locker.Locker, held string) {
	inspector, ok := locker.As[locker.Inspector](l)
	if !ok {
		return
	}
	for _, key := range []string{held, t.key("unused")} {
		for range 8 {
			h, err := inspector.Inspect(t.ctx, key)
			if err != nil {
				return
			}
			if key != held && h.Token != 0 {
				t.Fatalf(Liveness, "Inspect of the unused key %q returned token %d: was that the reply to an earlier request?",
					key, h.Token)
			}
		}
	}
}
