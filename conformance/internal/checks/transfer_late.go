package checks

import "github.com/locker/locker"

// transferredRequest lets an Acquire arrive after its lease has been transferred and released.
func transferredRequest(t *trial) {
	t.scenarios(repeatedAfterTransfer, delayedBeyondTransfer)
}

// repeatedAfterTransfer uses one Locker, because a backend may remember finished requests in the client.
func repeatedAfterTransfer(t *trial, key string) {
	l, _ := t.transferer()
	lease := t.acquire(l, key, ttl(t.long))
	req := locker.Request{Key: key, ID: lease.ID, TTL: t.long, NoWait: true}
	t.release(l, t.transfer(l, lease, t.request(key, ttl(t.long))))
	if again, err := l.Acquire(t.ctx, req); err == nil {
		t.Errorf(Hygiene, "a request for %q was repeated after its lease had been transferred, and got token %d: "+
			"remember from.ID as finished", key, again.Token)
	}
	_ = l.Release(t.ctx, locker.Lease{Key: key, ID: req.ID}) // only its effect matters
}

// delayedBeyondTransfer delays each of the first requests of an Acquire in turn.
func delayedBeyondTransfer(t *trial, _ string) {
	const requests = 3
	l, net := t.transferer()
	t.warm(l)
	if net.Stats().Dials == 0 || t.freesOnDisconnect() {
		return // a delayed copy is a new call, or would end with its connection
	}
	acquire := leaseOp{name: "Acquire", effect: grantsLease, call: callAcquire}
	receiver := contender{l, "the receiver"}
	w := (&row{t: t, op: acquire, rival: receiver, observer: receiver}).newWorker()
	for n := 1; n <= requests; n++ {
		if !w.run(disturbance{name: "a repeat whose lease is transferred", apply: (*cell).handOnMeanwhile}, n) {
			return
		}
	}
}

// handOnMeanwhile holds back the request until the rival has taken over and released the lease that a
// repeat of the call got.
func (c *cell) handOnMeanwhile() {
	var handedOn bool
	c.strand()
	c.ahead(func() {
		if c.repeat() != nil {
			return
		}
		lease, _ := c.claim(c.client)
		to := c.request(c.t.long)
		err := c.transfer(c.t.ctx, c.rival, lease, to)
		if handedOn = err == nil; !known(err) {
			c.withdraw(c.rival, to.ID, err)
		}
		c.release(c.rival)
	})
	if handedOn {
		c.settle()
		c.mustBeFree(c.observer, "the request's lease was transferred and released: remember from.ID as finished")
	}
}
