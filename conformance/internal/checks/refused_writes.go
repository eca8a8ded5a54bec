package checks

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/locker/locker"
)

var refusedWriteChecks = []check{{
	name: "server-refuses-writes",
	clause: "While the server refuses writes, a call returns an error or the true result. No lock is " +
		"reported lost, and no free key is reported held.",
	needs:      needRefuseWrites,
	disruptive: true,
	extraTime:  time.Duration(len(leaseOps)) * replyTimeout,
	run:        serverRefusesWrites,
}}

// serverRefusesWrites calls each of the [leaseOps] while the server refuses writes, and repeats those
// that failed afterwards.
func serverRefusesWrites(t *trial) {
	base := &row{t: t, rival: t.contender("the rival"), observer: t.contender("the observer")}
	var ops []leaseOp
	for _, op := range leaseOps {
		if op.offeredBy(base.observer.Locker) {
			ops = append(ops, op)
		}
	}
	cells := make([]*cell, len(ops))
	t.parallel(len(ops), func(i int) {
		r := &row{t: t, op: ops[i], rival: base.rival, observer: base.observer}
		cells[i] = r.newWorker().newCell("a server that refuses writes", nil)
	})
	bystander, _ := t.open()
	lost := make(chan locker.Reason, 1)
	idle := t.acquire(bystander, t.key("idle"), ttl(t.long), func(req *locker.Request) {
		req.Lost = func(reason locker.Reason) { lost <- reason }
	})
	brief := t.ledger("Extend of a brief lease, with a server that refuses writes")
	renewer := contender{bystander, "the client"}
	lease := brief.mustAcquire(renewer, min(t.TTL+t.overstay()+replyTimeout/2, t.long)) // outlasts a blocked write

	var errs []error
	var renewed error
	t.during(serverStall, hook{"Server.RefuseWrites", t.Server.RefuseWrites}, hook{"Server.AcceptWrites", t.Server.AcceptWrites}, func() {
		var renewal sync.WaitGroup
		t.spawnIn(&renewal, func() { renewed = brief.renewRefused(renewer, lease) })
		errs = t.callRefused(cells)
		renewal.Wait()
	})

	// A backend whose locks end with their session may leave such a server.
	if len(lost) > 0 && !t.freesOnDisconnect() {
		t.Errorf(Liveness, "Request.Lost was called for %q with the reason %q, although the server only refused writes", idle.Key, <-lost)
	}
	t.parallel(len(cells)+1, func(i int) {
		if i < len(cells) {
			cells[i].verifyAfterRefusal(errs[i])
		} else if renewed == nil && !t.freesOnDisconnect() {
			brief.outlast(renewer, base.observer)
		}
	})
	brief.release(renewer)
	brief.discard(renewer, idle)
	if !slices.ContainsFunc(errs, func(err error) bool { return err != nil && !errors.Is(err, errors.ErrUnsupported) }) {
		t.Skipf("not exercised: no call failed after Server.RefuseWrites")
	}
}

// renewRefused renews a lease while the server refuses writes, and returns the error.
func (l *ledger) renewRefused(c contender, lease locker.Lease) error {
	// A renewal that reports a success without a write shows only if the lease is older than that.
	l.t.wait(l.t.ctx.Done(), time.Until(lease.Start.Add(l.t.TTL/4+l.t.overstay())))
	ctx, cancel := l.t.timeout(remaining(lease))
	defer cancel()
	err := l.extend(ctx, c, lease)
	if errors.Is(err, locker.ErrLost) && remaining(lease) > 0 && !l.t.freesOnDisconnect() {
		l.failf(Hygiene, "Extend of a held lease returned %v, although the server only refused writes", err)
	}
	return err
}

// callRefused makes the calls of all cells at once, and returns their errors. A server may block each
// write before it refuses it, one after another, so the calls have time for as long as some return.
func (t *trial) callRefused(cells []*cell) []error {
	returned := make(chan struct{}, len(cells))
	replies := make([]int64, len(cells))
	for i, c := range cells {
		replies[i], c.pending = c.net.Stats().Replies, c.start()
		context.AfterFunc(c.pending.ctx, func() { returned <- struct{}{} })
	}
	for range cells {
		if !t.wait(returned, max(t.freed()+t.caps.Fallback, replyTimeout+t.slack)) {
			break
		}
	}
	errs := make([]error, len(cells))
	for i, c := range cells {
		retries := c.net.Stats().Replies-replies[i] > maxSteps // so it has seen a refusal
		t.looked("get the refusal of "+c.op.name, c.pending.ctx.Err() != nil || retries)
		c.pending.cancel()
		errs[i] = <-c.pending.result
	}
	return errs
}

// verifyAfterRefusal judges the result of a call that was made while the server refused writes.
func (c *cell) verifyAfterRefusal(err error) {
	defer c.finish()
	// Leaving the server ends even a lease that the call has returned.
	mayHaveLeft := c.t.freesOnDisconnect()
	if mayHaveLeft {
		c.forfeit(c.client)
		c.forfeit(c.holder)
	}
	switch {
	case errors.Is(err, errors.ErrUnsupported):
	case errors.Is(err, locker.ErrHeld):
		c.failf(Hygiene, "%s of a free key returned %v, although the server only refused writes", c.op.name, err)
	case errors.Is(err, locker.ErrLost) && mayHaveLeft:
		c.mustBeFree(c.observer, c.op.name+" returned ErrLost")
	case errors.Is(err, locker.ErrLost) && c.leasesLast():
		c.failf(Hygiene, "%s of a held lease returned %v, although the server only refused writes", c.op.name, err)
	case err == nil:
		c.verify(nil)
	case !mayHaveLeft:
		c.verify(c.repeat())
	}
}
