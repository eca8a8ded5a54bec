package checks

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"

	"github.com/locker/locker"
)

// These steps are for a server that has just come back. Any call may still fail for a while, such as
// on a pool's stale connection or before an election, so each step starts over after an error.

// succeedsBy repeats try until it returns nil, and ends the check if it still fails after the deadline.
// The failure is final if further tries fail too. They are counted, so that no stall can explain it.
func (t *trial) succeedsBy(deadline time.Time, problem string, try func() error) {
	began := time.Now()
	for {
		late := time.Now().After(deadline) // read first, because a slow call may return an outdated result
		err := try()
		switch {
		case err == nil:
			return
		case t.failed():
			runtime.Goexit()
		case late:
			t.Errorf(Liveness, "%s (tried for %v: %v)", problem, time.Since(began).Round(time.Millisecond), err)
			if t.keepsFailing(try) {
				t.makeFinal()
			}
			runtime.Goexit()
		}
		t.pass(t.TTL / 40)
	}
}

func (t *trial) keepsFailing(try func() error) bool {
	const tries = 4
	for range tries {
		if t.pass(t.freed() / tries); try() == nil {
			return false
		}
	}
	return true
}

// limited makes a call with a timeout, because it may be sent on a connection that is dead.
func (t *trial) limited(call func(context.Context) error) error {
	ctx, cancel := t.timeout(replyTimeout + t.freed())
	defer cancel()
	return call(ctx)
}

// probeKey acquires and releases a key, and returns the error of the Acquire.
func (t *trial) probeKey(l locker.Locker, key string) error {
	req := t.request(key, noWait)
	var lease locker.Lease
	err := t.limited(func(ctx context.Context) (err error) {
		lease, err = l.Acquire(ctx, req)
		return err
	})
	if err != nil {
		lease = locker.Lease{Key: key, ID: req.ID}
	}
	if !leavesNothing(l, err) {
		_ = t.limited(func(ctx context.Context) error { return l.Release(ctx, lease) }) // it expires anyway
	}
	return err
}

// lateness is how long a lease may block its key around a fault. A server may count the TTL anew, and
// may first take up to another TTL and an election to resume its timers.
func (t *trial) lateness(ttl time.Duration) time.Duration {
	return ttl + t.freed() + t.Cluster.Election
}

// awaitEnd polls until the observer gets the key of a lease whose timer has run since the given time.
// It returns how long the lease was still valid then.
func (t *trial) awaitEnd(observer locker.Locker, lease locker.Lease, since time.Time, problem string) time.Duration {
	t.succeedsBy(since.Add(t.lateness(lease.TTL)), problem, func() error { return t.probeKey(observer, lease.Key) })
	return remaining(lease)
}

// worksAgain verifies that each of the [leaseOps] succeeds on a Locker that is older than a fault.
func (t *trial) worksAgain(l locker.Locker, who string) {
	deadline := time.Now().Add(reconnectLimit)
	var other contender
	for _, op := range leaseOps {
		if !op.offeredBy(l) {
			continue
		}
		if op.concernsAnother() && other.Locker == nil {
			other = t.contender("the holder") // a revocation may end its whole session
		}
		problem := fmt.Sprintf("%s fails at %s: does it stop reconnecting, or rely on state that the server has lost?", who, op.name)
		t.succeedsBy(deadline, problem, func() error { return t.attempt(op, contender{l, "the client"}, other) })
	}
}

// attempt makes one call of op on a new key. Other gets the lease if op concerns another client's.
func (t *trial) attempt(op leaseOp, client, other contender) error {
	e := &execution{ledger: t.ledger(op.name + " after a fault of the server"), client: client}
	e.req = e.request(t.long)
	owner, first := client, e.req
	if op.concernsAnother() {
		owner, first = other, e.request(t.long)
	}
	err := t.limited(func(ctx context.Context) (err error) {
		if op.findsLease() {
			if e.lease, err = owner.Acquire(ctx, first); err != nil {
				return err
			}
		}
		return op.call(ctx, e)
	})
	_ = t.limited(func(ctx context.Context) error { // the leases expire anyway
		return errors.Join(
			client.Release(ctx, locker.Lease{Key: e.key, ID: e.req.ID}),
			owner.Release(ctx, locker.Lease{Key: e.key, ID: first.ID}))
	})
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// renewsAndExpires verifies that a new lease of l lasts until the end of its renewal, and then expires.
func (t *trial) renewsAndExpires(l, observer locker.Locker, after string) {
	var lease locker.Lease
	d := t.briefTTL()
	t.succeedsBy(time.Now().Add(reconnectLimit), after+", a new lease cannot be renewed", func() error {
		req := t.request(t.key("new/"+word(8)), noWait, ttl(d))
		d = t.TTL // in case the machine is too slow for a brief one
		err := t.limited(func(ctx context.Context) (err error) { lease, err = l.Acquire(ctx, req); return err })
		if err != nil {
			return err
		}
		t.pass(t.TTL / 8)
		return t.limited(func(ctx context.Context) (err error) { lease, err = l.Extend(ctx, lease); return err })
	})
	problem := fmt.Sprintf("%s, the new lease on %q does not end: has the server's expiry stopped?", after, lease.Key)
	left := t.awaitEnd(observer, lease, time.Now(), problem)
	// A session can end, and a cluster can fail over, a moment after the fault that causes it.
	mayFailOver := len(t.Cluster.Members) > 0 && t.caps.EarlyFree&locker.EarlyFreeFailover != 0
	if left > 0 && !mayFailOver && !t.freesOnDisconnect() {
		t.Errorf(Exclusion, "%s, another client acquired %q while its new and renewed lease was valid for %v",
			after, lease.Key, left.Round(time.Millisecond))
	}
}
