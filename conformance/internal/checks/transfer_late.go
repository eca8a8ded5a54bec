package checks

import "github.com/locker/locker"

// transferredRequest lets an Acquire arrive after its lease has been transferred and released.
func transferredRequest(t *trial) {
	t.scenarios(repeatedAfterTransfer, delayedBeyondTransfer)
}

// repeatedAfterTransfer uses one Locker, because a backend may remember finished requests in the client.
func repeatedAfterTransfer(t *trial, key string) {
	l, _ := t.transferer()
	req := t.request(key, ttl(t.long), noWait)
	lease := t.acquire(l, key, func(r *locker.Request) { *r = req })
	t.release(l, t.transfer(l, lease, t.request(key, ttl(t.long))))
	if again, err := l.Acquire(t.ctx, req); err == nil {
		t.Errorf(Hygiene, "a request for %q was repeated after its lease had been transferred, and got token %d: "+
			"remember from.ID as finished", key, again.Token)
	}
	_ = l.Release(t.ctx, locker.Lease{Key: key, ID: req.ID}) // only its effect matters
}

// delayedBeyondTransfer holds back the first copy of a request until another client has taken over the
// lease that the second copy got.
func delayedBeyondTransfer(t *trial, _ string) {
	receiver, _ := t.transferer()
	e := t.execution(experiment{scenario: acquireNew}, "An Acquire that arrives after its lease was transferred")
	if e.net.Stats().Dials == 0 || t.freesOnDisconnect() {
		return // a delayed copy is a new call, or would end with its connection
	}
	e.req.TTL = t.long
	c := &cell{execution: e, op: leaseOp{name: "Acquire", effect: grantsLease}, ttl: t.long, pending: e.startHeld()}
	if !c.advance(c.pending, 1) {
		return
	}
	c.strand()
	next, handedOn := contender{receiver, "the receiver"}, false
	c.ahead(func() {
		if c.repeat() == nil {
			lease, _ := c.claim(c.client)
			handedOn = c.transfer(t.ctx, next, lease, c.request(t.long)) == nil
			c.release(next)
		}
	})
	if handedOn {
		c.settle()
		c.mustBeFree(next, "the request's lease was transferred and released: remember from.ID as finished")
	}
	c.discard(c.client, locker.Lease{Key: c.key, ID: c.req.ID})
}
