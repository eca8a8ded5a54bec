package checks

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
)

// disturbedChecks returns the product of [leaseOps] and [disturbances], as one check for each operation.
func disturbedChecks() []check {
	var checks []check
	for _, op := range leaseOps {
		checks = append(checks, check{
			name: op.check,
			clause: op.name + " keeps its contract if any of its requests or replies is lost, late or repeated, " +
				"or meets an error, a cancellation, a withdrawal or a rival.",
			long: op.returnsLease(),
			run:  func(t *trial) { t.disturb(op) },
		})
	}
	return checks
}

// maxSteps is how many requests of a call are disturbed. Over HTTP/2, acknowledgments count too.
const maxSteps = 6

// maxWorkers limits a check's concurrent cells, whose requests could otherwise delay the other checks.
const maxWorkers = 4

// disturb applies each disturbance to each request of op.
func (t *trial) disturb(op leaseOp) {
	r := &row{t: t, op: op, rival: t.contender("the rival"), observer: t.contender("the observer")}
	if !op.offeredBy(r.observer.Locker) {
		t.Skipf("the backend does not implement %s", op.name)
	}
	deadline := time.Now().Add(t.watchdog() / 2)
	first := r.newWorker()
	steps, err := first.countSteps()
	_ = t.supported(err)
	first.cancelBeforehand()
	cells := len(disturbances) * steps
	var next, disturbed atomic.Int64
	t.parallel(min(maxWorkers, 2*steps), func(index int) {
		w := first
		if index > 0 {
			w = r.newWorker()
		}
		for i := int(next.Add(1)) - 1; i < cells && !t.failed(); i = int(next.Add(1)) - 1 {
			d, n := disturbances[i/steps], i%steps+1
			if !t.hasTime(deadline) {
				t.Skipf("not exercised in full: out of time at %s", d.name)
			}
			if w.run(d, n) {
				disturbed.Add(1)
			}
		}
	})
	if disturbed.Load() == 0 {
		t.Skipf("not exercised: %s sends no request through the Network", op.name)
	}
	t.Logf("disturbed %d calls of up to %d requests", disturbed.Load(), steps)
	if op.returnsLease() {
		t.skipIfExpiryHides("a Start that is read too late")
	}
}

// row is what the cells of one operation share.
type row struct {
	t               *trial
	op              leaseOp
	rival, observer contender
}

// meets reports whether the disturbance applies to the operation.
func (r *row) meets(d disturbance) bool {
	losesLease := d.disconnects && r.t.freesOnDisconnect() && r.op.mustSucceedAgain()
	return !losesLease && (d.only == nil || d.only(r.op))
}

// worker runs cells one after another with the same clients, because opening one can be costly.
type worker struct {
	*row
	client, holder contender
	net            *Network // the client's
}

func (r *row) newWorker() *worker {
	l, net := r.t.open()
	w := &worker{row: r, client: contender{l, "the client"}, net: net}
	w.holder = contender{r.observer.Locker, "the holder"}
	if r.op.effect == revokesLease {
		w.holder = r.t.contender("the holder") // a revocation may end its whole session
	}
	return w
}

// cell is one call of an operation, on a key of its own.
type cell struct {
	*execution
	op      leaseOp
	ttl     time.Duration // of the first call, and of the lease that it finds
	pending pendingCall   // the first call

	revisedTTL  time.Duration // of a repeated Transfer
	repeatsLate bool          // time passes before the call is repeated
}

// newCell prepares a call. A nil ttl gives it leases that outlast the check.
func (w *worker) newCell(with string, ttl func(*cell) time.Duration) *cell {
	c := &cell{op: w.op, ttl: w.t.long, revisedTTL: w.t.long, execution: &execution{
		ledger: w.t.ledger(w.op.name + ", with " + with), plan: experiment{scenario: scenario{call: w.op.call}},
		client: w.client, net: w.net, holder: w.holder, rival: w.rival, observer: w.observer,
	}}
	// These calls replace the connections that the previous cell has broken.
	c.mustBeFree(c.client, "it is new, and the client's network has recovered")
	if w.op.effect == revokesLease {
		c.mustBeFree(c.holder, "it was released")
	}
	if ttl != nil {
		c.ttl = ttl(c)
	}
	c.note("the requested TTL is %v", c.ttl)
	w.op.prepare(c.execution, c.ttl)
	return c
}

// countSteps returns how many requests an undisturbed call sends, and the call's error.
func (w *worker) countSteps() (int, error) {
	c := w.newCell("no disturbance", nil)
	defer c.finish()
	c.settle()
	before := c.net.Stats().Requests
	err := c.await(c.start())
	if errors.Is(err, errors.ErrUnsupported) {
		return 0, err
	}
	steps := int(c.net.Stats().Requests - before)
	c.verify(err)
	return min(steps, maxSteps), err
}

// cancelBeforehand is the one disturbance that precedes every request.
func (w *worker) cancelBeforehand() {
	c := w.newCell("a context that is already canceled", nil)
	defer c.finish()
	ctx, cancel := context.WithCancel(w.t.ctx)
	cancel()
	if err := w.op.call(ctx, c.execution); !errors.Is(err, context.Canceled) {
		c.failf(Hygiene, "%s with a canceled context returned %v, want Canceled", w.op.name, err)
	}
}

// run applies d at request n of a call, and reports whether the call got that far.
func (w *worker) run(d disturbance, n int) (paused bool) {
	if !w.meets(d) {
		return false
	}
	c := w.newCell(fmt.Sprintf("%s at request %d", d.name, n), d.ttl)
	paused = c.disturb(d, n)
	if paused && d.delaysReply {
		c.outlast(c.client, c.observer)
		c.explainOverlap()
	}
	c.finish()
	return paused
}

// disturb makes the call, applies d at its request n, and reports whether the call got that far.
func (c *cell) disturb(d disturbance, n int) (paused bool) {
	c.pending = c.startHeld()
	if !c.advance(c.pending, n) {
		_ = c.resume() // the ledger has any lease
		return false
	}
	c.note("request %d meets %s", n, d.name)
	d.apply(c)
	return true
}

// resume lets the call go on, and repeats it if its outcome is unknown.
func (c *cell) resume() error {
	c.note("the client's network recovers")
	c.net.Heal()
	if err := c.await(c.pending); known(err) {
		return err
	}
	return c.repeat()
}

// repeat makes the call again until its outcome is known. After a reset, each pooled connection may fail
// once. A call that need not succeed may go on failing, so it gets only a few tries.
func (c *cell) repeat() (err error) {
	if c.repeatsLate {
		c.age()
	}
	tries := 0
	poll(c.t.freed(), func() bool {
		tries++
		err = c.await(c.start())
		return known(err) || tries >= maxRepeats && !c.op.mustSucceedAgain()
	})
	return err
}

// leasesLast reports whether no lease of the cell can have expired yet.
func (c *cell) leasesLast() bool { return time.Since(c.began) < c.ttl }

// verify judges the final result of a call that no rival has preceded.
func (c *cell) verify(err error) {
	_, taken := c.claim(c.rival)
	switch {
	case err != nil && c.op.mustSucceedAgain() && c.leasesLast():
		c.failf(Liveness, "%s of a held lease returned %v, want nil", c.op.name, err)
	case err == nil && !c.op.returnsLease() && !taken:
		c.mustBeFree(c.observer, c.op.name+" returned nil")
	}
}

// explainOverlap repeats a call that has led to two holders, without its disturbance. Few other checks use
// a TTL that is not a round number, so the TTL alone may be the cause.
func (c *cell) explainOverlap() {
	c.mu.Lock()
	overlaps := c.overlaps
	c.mu.Unlock()
	if !overlaps || c.ttl >= c.t.long || c.t.explained.Load() {
		return
	}
	e := &execution{ledger: c.t.ledger(c.op.name + ", with no disturbance"), client: c.rival, holder: c.holder}
	c.op.prepare(e, c.ttl)
	defer e.release(e.client)
	c.age() // or a server that keeps the later expiry would still have that of the grant
	if c.op.call(c.t.ctx, e) != nil {
		return
	}
	lease, _ := e.claim(e.client)
	for remaining(lease) > 0 && c.t.isHeld(c.observer, e.key) {
		c.t.pass(max(remaining(lease)/4, time.Millisecond))
	}
	left := remaining(lease)
	if left <= 0 {
		return // another call may still show it
	}
	if again := c.t.explained.Swap(true); !again {
		c.t.explainf("the disturbance is not the cause: without one, %s with a TTL of %v kept the key for at most %v: "+
			"is the TTL rounded down?", c.op.name, c.ttl, (lease.TTL - left).Round(time.Millisecond))
	}
}

// releaseHolder releases the other client's lease that the call concerns, if there is one.
func (c *cell) releaseHolder() {
	if c.op.concernsAnother() {
		c.forfeit(c.holder)
		c.discard(c.holder, c.lease)
	}
}

// finish verifies that the server honors the leases which are still valid, and that nothing is left
// after their release.
func (c *cell) finish() {
	c.probe(c.observer)
	c.release(c.client)
	c.discard(c.client, locker.Lease{Key: c.key, ID: c.req.ID})
	c.releaseHolder()
	c.confirm(c.rival)
	c.release(c.rival)
	c.mustBeFree(c.observer, "every lease was released, and every request was withdrawn")
}
