package checks

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

var batchChecks = []check{{
	name: "extend-batch",
	clause: "ExtendBatch returns one result for each lease, in order, under the rules of Extend. A " +
		"lost lease does not fail the others. BatchLimit is 0 for any Locker but the receiver.",
	long: true,
	run:  extendBatch,
}, {
	name:   "extend-batch-under-faults",
	clause: honoredClause + "ExtendBatch.",
	long:   true,
	run: func(t *trial) {
		l, _ := t.open()
		t.batchLimit(l)
		t.batched = true
		t.explore(slices.Concat(interleavedExtends, honoredExtends))
	},
}, {
	name:   "shard",
	clause: "Shard neither blocks nor sends a request, even while the server hangs.",
	run:    shard,
}}

// batchLimit returns l's limit, or skips the check if l does not renew in batches.
func (t *trial) batchLimit(l locker.Locker) int {
	limit := faultnet.BatchLimit(l)
	if limit <= 0 {
		t.Skipf("the backend does not renew in batches")
	}
	return limit
}

// batchInspection returns a function that verifies key's token with InspectTokens, in a full batch in
// which l holds one other key. The function does nothing if a Client would not use batches.
func (t *trial) batchInspection(l, observer locker.Locker, key string) func(when string, token uint64) {
	single, _ := locker.As[locker.Inspector](observer)
	voucher, ok := locker.As[interface{ InspectsFor(locker.Inspector) bool }](observer)
	if ok && voucher.InspectsFor(&struct{ locker.Inspector }{single}) {
		t.Errorf(Hygiene, "%T.InspectsFor is true for an Inspector that embeds it, which may change the keys", voucher)
	}
	inspector, ok := locker.As[locker.BatchInspector](observer)
	if !ok || !inspector.InspectsFor(single) {
		return func(string, uint64) {}
	}
	keys, want := make([]string, locker.MaxPermits), make([]uint64, locker.MaxPermits)
	for i := range keys {
		keys[i] = key + "#" + strconv.Itoa(i)
	}
	const place, other = 40, 7
	keys[place], want[other] = key, t.acquire(l, keys[other], ttl(t.long)).Token
	return func(when string, token uint64) {
		want[place] = token
		if got, err := inspector.InspectTokens(t.ctx, keys); err != nil || !slices.Equal(got, want) {
			t.Errorf(Liveness, "%s, InspectTokens returned %v (error: %v), want %v", when, got, err, want)
		}
	}
}

// batchingLocker sends each Extend as a batch, so that the checks of Extend apply to ExtendBatch.
type batchingLocker struct {
	locker.Locker
	others []locker.Lease // follow the lease in its batch; their results are dropped
}

func (b batchingLocker) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	batch := append([]locker.Lease{lease}, b.others...)
	results := faultnet.ExtendBatch(ctx, b.Locker, batch)
	if len(results) != len(batch) {
		return lease, errors.New("ExtendBatch returned the wrong number of results")
	}
	return results[0].Lease, results[0].Err
}

// renewer is a Locker whose Extend calls the named method.
type renewer struct {
	locker.Locker
	method string
}

// renewers returns each way in which l renews a lease. Its batches include the others, as far as they fit.
func renewers(l locker.Locker, others ...locker.Lease) []renewer {
	all := []renewer{{l, "Extend"}}
	if offersBatches(l) {
		others = others[:min(len(others), faultnet.BatchLimit(l)-1)]
		all = append(all, renewer{batchingLocker{Locker: l, others: others}, "ExtendBatch"})
	}
	return all
}

func extendBatch(t *trial) {
	l, net := t.open()
	other, _ := t.open()
	t.batchesStayWithReceiver(l)
	limit := t.batchLimit(l)

	expired := t.acquire(l, t.key("expired"))
	released, superseded := t.acquire(l, t.key("released"), ttl(t.long)), t.acquire(l, t.key("superseded"))
	t.release(l, released)
	t.release(l, superseded)
	successor := t.acquire(other, superseded.Key, ttl(t.long))
	replaced := t.acquire(l, t.key("0"))
	t.release(l, replaced) // the first held lease takes the same key
	held := make([]locker.Lease, t.many(60))
	t.parallel(len(held), func(i int) { held[i] = t.acquire(l, t.key(strconv.Itoa(i)), ttl(t.long)) })
	// By the batch, this one has about one TTL left. So it ends early if it gets the first lease's TTL, even
	// on a server that keeps the later expiry.
	longer := t.acquire(l, t.key("longer"), ttl(t.allowed(t.freed()+t.TTL)))
	t.pass(time.Until(longer.Start.Add(t.freed() - t.TTL/4)))
	short := []locker.Lease{t.acquire(l, t.key("short")), t.acquire(l, t.key("short too"))}
	t.pass(t.TTL / 4)

	timed := []locker.Lease{short[0], short[1], longer}
	lost := []locker.Lease{replaced, expired, released, superseded}
	batch := slices.Concat([]locker.Lease{short[0], longer, replaced, held[0], short[1]}, lost[1:], held)
	renewed := make(map[string]locker.Lease) // by ID
	for chunk := range slices.Chunk(batch, limit) {
		sent := time.Now()
		for i, r := range t.sendBatch(t.ctx, l, chunk) {
			if hasLease(timed, chunk[i]) && t.renewedTooLate(chunk[i], sent, r.Err) {
				t.looked("renew a lease before it ended", false)
				continue
			}
			if t.verifyRenewal(chunk[i], r, hasLease(lost, chunk[i])) {
				renewed[r.Lease.ID] = r.Lease
			}
		}
	}
	t.mustBeFree(other, expired.Key)
	t.mustBeFree(other, released.Key)
	// These run at once, so that none makes another miss the end of its lease.
	probes := []func(){func() { t.undisturbed(other, successor) }}
	for _, old := range timed {
		if lease, ok := renewed[old.ID]; ok {
			probes = append(probes, func() { t.hasItsOwnTTL(l, other, lease) })
		}
	}
	t.parallel(len(probes), func(i int) { probes[i]() })
	// A result must not have another's State. Of two neighbors, at most one was the first of its batch.
	held, lastTwo := held[:len(held)-2], held[len(held)-2:]
	for _, lease := range lastTwo {
		t.release(l, renewed[lease.ID])
		t.mustBeFree(other, lease.Key)
	}
	t.parallel(len(held), func(i int) { t.mustBeHeld(other, held[i].Key) })

	t.batchOnBadNetwork(l, net, held[:min(limit, 4)])
	if limit > 1 && !t.freesOnDisconnect() {
		t.truncatedBatches(l, net, superseded, held[:min(limit-1, 2)])
	}
	t.parallel(len(held), func(i int) {
		if err := t.answered(func() error { return l.Release(t.ctx, held[i]) }); err != nil {
			t.Errorf(Liveness, "releasing the held key %q: %v", held[i].Key, err)
		}
	})
	if err := l.Close(); err != nil {
		t.Errorf(Hygiene, "Close: %v", err)
	}
	if err := t.sendBatch(t.ctx, l, held[:1])[0].Err; !errors.Is(err, locker.ErrClosed) {
		t.Errorf(Hygiene, "ExtendBatch after Close returned %v, want ErrClosed", err)
	}
}

func hasLease(leases []locker.Lease, lease locker.Lease) bool {
	return slices.ContainsFunc(leases, func(l locker.Lease) bool { return l.ID == lease.ID })
}

// renewedTooLate reports whether a renewal found its lease ended because of the calls before it, such as a
// slow login. One that was sent with half a TTL left has no excuse, because a reply should take far less.
func (t *trial) renewedTooLate(lease locker.Lease, sent time.Time, err error) bool {
	sentLate := early(lease, sent) < t.TTL/2
	return sentLate && remaining(lease) <= 0 && errors.Is(err, locker.ErrLost)
}

// hasItsOwnTTL verifies that a lease from a batch expires on time if it has the suite's TTL, and that
// a longer one is still held after that.
func (t *trial) hasItsOwnTTL(l, observer locker.Locker, lease locker.Lease) {
	if lease.TTL <= t.freed() {
		t.expires(observer, lease)
		return
	}
	t.pass(time.Until(lease.Start.Add(t.freed())))
	rival, held := t.try(observer, lease.Key)
	if held {
		_ = l.Release(t.ctx, lease) // it may just have expired
		return
	}
	if left := early(lease, time.Now()); left > 0 {
		t.Errorf(Exclusion, "%q should be held for another %v of the TTL of %v that ExtendBatch returned, but another client "+
			"acquired it; does each lease of a batch get its own TTL?", lease.Key, left, lease.TTL)
	}
	t.release(observer, rival)
}

// batchesStayWithReceiver verifies that a type which embeds l, or a Locker inside it, gets no batches.
func (t *trial) batchesStayWithReceiver(l locker.Locker) {
	for layer := range layers(l) {
		if b, ok := layer.(locker.BatchExtender); ok && b.BatchLimit(&struct{ locker.Locker }{layer}) != 0 {
			t.Errorf(Hygiene, "%T.BatchLimit is not 0 for a Locker that embeds it, whose Extend would be bypassed", layer)
		}
	}
}

func (t *trial) sendBatch(ctx context.Context, l locker.Locker, leases []locker.Lease) []locker.ExtendResult {
	results := faultnet.ExtendBatch(ctx, l, slices.Clone(leases))
	if len(results) != len(leases) {
		t.Fatalf(Hygiene, "ExtendBatch returned %d results for %d leases", len(results), len(leases))
	}
	return results
}

// verifyRenewal checks the result for one lease of a batch, and reports whether it was renewed.
func (t *trial) verifyRenewal(lease locker.Lease, r locker.ExtendResult, lost bool) bool {
	switch {
	case r.Err == nil && (r.Lease.Key != lease.Key || r.Lease.ID != lease.ID):
		t.Errorf(Exclusion, "ExtendBatch returned the renewal of %q in the place of %q", r.Lease.Key, lease.Key)
	case lost && !errors.Is(r.Err, locker.ErrLost):
		class := ifSucceeded(r.Err, Exclusion)
		if remaining(lease) <= 0 && lease.Key == t.key("expired") {
			class = Liveness // the server may merely be late, and nobody else has had the key
		}
		t.Errorf(class, "ExtendBatch returned %v for the ended lease on %q, want ErrLost", r.Err, lease.Key)
	case lost:
	case r.Err != nil:
		t.Errorf(Liveness, "ExtendBatch failed for the held key %q: %v", lease.Key, r.Err)
	case r.Lease.Token != lease.Token:
		t.Errorf(Fencing, "ExtendBatch changed the token of %q from %d to %d", lease.Key, lease.Token, r.Lease.Token)
	case r.Lease.TTL < lease.TTL:
		t.Errorf(Hygiene, "ExtendBatch shortened the TTL of %q from %v to %v", lease.Key, lease.TTL, r.Lease.TTL)
	default:
		return true
	}
	return false
}

// batchOnBadNetwork sends batches of held leases whose replies are slow, and then missing.
func (t *trial) batchOnBadNetwork(l locker.Locker, net *Network, held []locker.Lease) {
	const latency = 100 * time.Millisecond
	defer net.Heal()
	t.atRest(net)
	net.Delay(0, latency)
	called := time.Now()
	results := t.sendBatch(t.ctx, l, held)
	for i, r := range results {
		late := r.Lease.Start.After(called) && time.Since(r.Lease.Start) < latency/2
		if t.verifyRenewal(held[i], r, false) && late {
			t.Errorf(Exclusion, "ExtendBatch read the Start of %q after it sent the request", held[i].Key)
		}
	}
	net.Hang()
	ctx, cancel := t.timeout(latency)
	defer cancel()
	for i, r := range t.sendBatch(ctx, l, held) {
		if !errors.Is(r.Err, context.DeadlineExceeded) || errors.Is(r.Err, locker.ErrLost) {
			t.Errorf(Hygiene, "ExtendBatch returned %v for %q while the server hung, want DeadlineExceeded",
				r.Err, held[i].Key)
		}
	}
}

// truncatedBatches cuts off the reply to each request of a batch in turn. A backend that resends the rest
// may put its results at the start, where the batch has an ended lease.
func (t *trial) truncatedBatches(l locker.Locker, net *Network, ended locker.Lease, held []locker.Lease) {
	batch := append([]locker.Lease{ended}, held...)
	for n, paused := 1, true; n <= maxRequests && paused; n++ {
		_ = t.answered(func() error { return t.sendBatch(t.ctx, l, held)[0].Err }) // reconnects
		poll(t.slack, func() bool { return t.still(net) })
		net.Hold()
		running, end := t.timeout(t.freed())
		returned := make(chan struct{})
		t.spawn(func() {
			defer close(returned)
			defer end()
			if t.sendBatch(running, l, batch)[0].Err == nil {
				t.Errorf(Exclusion, "ExtendBatch renewed the ended lease on %q after a reply was cut off; "+
					"do the results of a resent part keep their positions?", ended.Key)
			}
		})
		if paused = t.stepTo(running, net, n); paused {
			t.deliver(net)
			poll(t.slack, func() bool { return t.still(net) }) // the reply may come in pieces
			net.DamageReplies(faultnet.Truncate)
		}
		net.Heal()
		<-returned
	}
}

func shard(t *trial) {
	const calls = 100
	l, net := t.open()
	sharder := can[locker.Sharder](t, l, "Sharder")
	lease := t.acquire(l, t.key(""))
	askAll := func(when string) {
		before, done := net.Stats(), make(chan struct{})
		t.spawn(func() {
			defer close(done)
			for range calls {
				sharder.Shard(lease)
			}
		})
		receive(t, done, t.soon()+t.slack, "Shard returns "+when)
		if n := net.Stats().Requests - before.Requests; n >= calls/2 {
			t.Fatalf(Hygiene, "%d calls of Shard sent %d requests", calls, n)
		}
	}
	askAll("on a healthy network")
	net.Cut()
	t.spawn(func() { _, _ = l.Extend(t.ctx, lease) })
	t.pass(t.slack / 10)
	askAll("while an Extend hangs")
	net.Reset()
	t.pass(t.slack / 10)
	askAll("while the backend reconnects")
}
