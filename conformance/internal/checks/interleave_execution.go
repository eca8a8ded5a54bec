package checks

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
)

// maxRepeats limits how often a call with an unknown outcome is repeated. After a reset, each
// pooled connection may fail once.
const maxRepeats = 3

// execution is one call that is paused at one request. A request is any write by the client, so
// an execution needs no knowledge of the backend's protocol.
type execution struct {
	*ledger
	plan                    experiment
	client, rival, observer contender
	net                     *Network // the client's

	req    locker.Request // the client's request
	lease  locker.Lease   // the client's lease, if the scenario starts with one
	holder contender      // has that lease instead, in a Transfer or a Break
}

// execution prepares plan for a new client on a new key.
func (t *trial) execution(plan experiment, title string) *execution {
	l, net := t.open()
	e := &execution{ledger: t.ledger(title), plan: plan, client: contender{l, "the client"}, net: net}
	e.warmUp()
	e.req = e.request(t.TTL)
	return e
}

// pendingCall is a call that runs in its own goroutine.
type pendingCall struct {
	ctx    context.Context // canceled when the call returns
	cancel context.CancelFunc
	result chan error

	returned chan struct{}
}

// run reports whether the call reached request n. An error means that the execution missed its
// scenario, not that the backend is at fault.
func (e *execution) run(n int) (paused bool, missed error) {
	e.plan.prepare(e)
	call := e.startHeld()
	if paused = e.advance(call, n); paused {
		missed = e.disrupt(n)
		e.note("the client's network recovers")
	}
	e.net.Heal()
	err := e.await(call)
	if !paused && err != nil && (e.plan.succeeds || !known(err)) {
		missed = fmt.Errorf("the call failed with no fault injected: %w", err)
	}
	for i := 0; i < maxRepeats && !known(err) && !errors.Is(err, context.Canceled); i++ {
		err = e.await(e.start())
	}
	if paused && !e.plan.takeover {
		e.outlast(e.client, e.observer)
	}
	e.probe(e.observer)
	e.release(e.client)
	e.withdraw(e.client, e.req.ID, err)
	return paused, missed
}

// warmUp makes the client open its connections, so that handshakes are not counted as requests.
// Unlike trial.warm, it does not mind if the lease expires before its release.
func (e *execution) warmUp() {
	e.discard(e.client, e.t.acquire(e.client.Locker, e.key+"-warm"))
}

func (e *execution) start() pendingCall {
	ctx, cancel := context.WithCancel(e.t.ctx)
	call := pendingCall{ctx: ctx, cancel: cancel, result: make(chan error, 1), returned: make(chan struct{})}
	e.note("the client makes the call")
	e.t.spawn(func() {
		defer cancel()
		defer close(call.returned)
		defer close(call.result)
		if err := e.plan.call(ctx, e); err != nil {
			e.note("the call fails: %v", err)
			call.result <- err
		}
	})
	return call
}

// startHeld starts the call with its requests held. A waiter may poll any number of times, so its
// requests are held only from the release that it waits for.
func (e *execution) startHeld() pendingCall {
	e.settle()
	if e.req.NoWait {
		e.net.Hold()
		return e.start()
	}
	before := e.net.Stats()
	call := e.start()
	poll(e.t.soon(), func() bool { return e.net.Stats().Replies > before.Replies })
	e.settle()
	e.net.Hold()
	e.settle()
	e.release(e.rival)
	return call
}

// settle gives messages that are in flight time to arrive.
func (e *execution) settle() {
	poll(e.t.slack, func() bool { return e.t.still(e.net) })
}

// advance delivers the first n-1 requests, and reports whether the call is blocked on another.
func (e *execution) advance(call pendingCall, n int) bool { return e.t.stepTo(call.ctx, e.net, n) }

// stepTo is advance for any call on a held Network. The call's return must cancel running.
func (t *trial) stepTo(running context.Context, net *Network, n int) bool {
	ctx, cancel := context.WithTimeout(running, t.freed()+t.caps.Fallback)
	defer cancel()
	for i := 1; net.AwaitRequest(ctx) == nil; i++ {
		if i == n {
			// The call may not need this request, if it is only an acknowledgment.
			poll(t.slack, func() bool { return t.still(net) })
			return running.Err() == nil
		}
		net.Step()
	}
	return false
}

func (e *execution) disrupt(n int) error {
	if e.plan.deliver {
		e.note("request %d is delivered, and its reply is delayed", n)
		e.deliver()
	} else {
		e.note("request %d is delayed", n)
	}
	if e.plan.takeover {
		e.release(e.rival)
		if !e.take(e.rival) {
			return errors.New("the rival did not get the key")
		}
	} else {
		e.t.pass(e.t.TTL / 4)
	}
	if e.plan.release {
		e.release(e.rival)
	}
	if e.plan.reset {
		e.note("the client's connections are reset, and the delayed message is lost")
		e.disconnect(e.client, e.net)
	}
	return nil
}

// deliver lets the paused request reach the server, and holds back the reply.
func (e *execution) deliver() { e.t.deliver(e.net) }

// deliver lets the oldest held request through, and holds its reply back.
func (t *trial) deliver(net *Network) {
	before := net.Stats()
	net.HoldReplies()
	net.Step()
	poll(t.TTL/10, func() bool { return net.Stats().Replies > before.Replies })
}

// await returns the call's result. It cancels a call that does not return, such as a waiter
// behind the rival.
func (e *execution) await(call pendingCall) error {
	timeout := e.t.freed() + e.t.caps.Fallback
	if _, held := e.claim(e.rival); held && !e.req.NoWait {
		timeout = e.t.TTL / 4
	}
	defer time.AfterFunc(timeout, call.cancel).Stop()
	return <-call.result
}

// audit looks for damage that shows later: a rival's lease that now has the client's shorter TTL,
// a token counter that was set back, or a key that is stuck. It runs in its own goroutine.
func (e *execution) audit() {
	defer e.t.recovered()
	if _, held := e.claim(e.rival); held && !e.t.failed() {
		e.t.pass(e.t.TTL + e.t.caps.Expiry)
		e.probe(e.observer)
		e.confirm(e.rival)
	}
	e.release(e.rival)
	e.mustBeFree(e.observer, "every lease was released, and every request has had time to expire")
}
