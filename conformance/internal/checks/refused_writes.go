package checks

import (
	"context"
	"errors"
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
	lease := brief.mustAcquire(renewer, min(t.TTL+t.overstay(), t.long))

	t.disrupt(serverStall, "Server.RefuseWrites", t.Server.RefuseWrites)
	accept := sync.OnceFunc(func() {
		t.outside("Server.AcceptWrites", func(ctx context.Context) error {
			return t.Server.AcceptWrites(context.WithoutCancel(ctx)) // even if the check was interrupted
		})
	})
	defer accept()
	errs := make([]error, len(cells))
	var calls sync.WaitGroup
	for i, c := range cells {
		calls.Go(func() { errs[i] = c.await(c.start()) })
	}
	// A renewal that reports a success without a write shows only if the lease is older than that.
	t.wait(t.ctx.Done(), time.Until(lease.Start.Add(t.TTL/4+t.overstay())))
	ctx, cancel := t.timeout(remaining(lease))
	defer cancel()
	_ = brief.extend(ctx, renewer, lease) // the ledger has any lease
	calls.Wait()
	accept()

	// A backend whose locks end with their session may leave such a server.
	if len(lost) > 0 && !t.freesOnDisconnect() {
		t.Errorf(Liveness, "Request.Lost was called for %q with the reason %q, although the server only refused writes", idle.Key, <-lost)
	}
	t.parallel(len(cells)+1, func(i int) {
		if i < len(cells) {
			cells[i].verifyAfterRefusal(errs[i])
		} else if !t.freesOnDisconnect() {
			brief.outlast(renewer, base.observer)
		}
	})
	brief.release(renewer)
	brief.discard(renewer, idle)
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
