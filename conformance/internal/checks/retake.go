package checks

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
)

var retakeChecks = []check{{
	name: "retaken-keys",
	clause: "A key stays held if it is taken again while its old record is being removed. A clean-up " +
		"checks and deletes in one atomic step.",
	background: true,
	soaks:      true,
	extraTime:  retakeSpan,
	run:        retakenKeys,
}}

const (
	// retakeSpan is the longest idle time without a Soak. It exceeds the 15 s for which a server should
	// remember a released lease.
	retakeSpan = 20 * time.Second
	// retakeInterval separates the retakes. A clean-up that takes longer than this from reading a record
	// to deleting it meets one of them.
	retakeInterval = 25 * time.Millisecond
	// retakeHold is how long a retaken key is held. A slower clean-up meets the later retakes.
	retakeHold = time.Second
	// maxRetakes limits the keys of a long soak.
	maxRetakes = 10_000
)

// retakes is the state of retaken-keys.
type retakes struct {
	*trial
	former, holder, observer contender

	workers int
	over    <-chan struct{} // closed when no more keys are retaken
	watched atomic.Int64    // the retaken keys that were seen held
}

// idleKey is a key whose only lease was released, or left to expire.
type idleKey struct {
	*ledger
	since time.Time
}

// retakenKeys frees many keys together, so that one clean-up finds them all, and retakes them at even
// intervals. It ends with the other checks, but not before long-leases would.
func retakenKeys(t *trial) {
	former, net := t.open()
	r := &retakes{
		trial: t, workers: 4, over: t.withOthers(max(defaultTTL, t.Soak, t.check.earlier.took) - retakeHold),
		former: contender{former, "the former holder"}, holder: t.contender("the holder"), observer: t.contender("the observer"),
	}
	if t.shortOfConns() {
		r.workers = 1
	}
	span := max(retakeSpan, t.Soak)
	keys := r.freeKeys(t.many(min(int(span/retakeInterval), maxRetakes)), span/7)
	slices.Reverse(keys) // a clean-up that starts with the oldest record then reaches these last

	// If clients clean up, a slow network widens the gap between the read and the deletion.
	net.Delay(4*retakeInterval, 0)
	t.spawn(r.promptCleanUp)
	first := time.Now()
	interval := time.Until(t.began.Add(span)) / time.Duration(len(keys))
	t.parallel(r.workers, func(worker int) {
		var held []idleKey
		for i := worker; i < len(keys) && !t.failed(); i += r.workers {
			if t.wait(r.over, time.Until(first.Add(time.Duration(i)*interval))) {
				break
			}
			held = r.verifyDue(append(held, r.retake(keys[i])))
		}
		t.pass(retakeHold)
		r.verifyDue(held)
	})
	if watched := int(r.watched.Load()); watched < t.many(100)/2 {
		t.Skipf("not exercised in full: only %d keys were retaken and seen held", watched)
	}
}

// withOthers returns a channel that is closed when d has passed and the concurrent checks have finished.
func (t *trial) withOthers(d time.Duration) <-chan struct{} {
	over := make(chan struct{})
	t.spawn(func() {
		defer close(over)
		t.wait(t.ctx.Done(), d)
		select {
		case <-t.check.othersDone:
		case <-t.ctx.Done():
		}
	})
	return over
}

// freeKeys uses up to n keys within d, and returns them in that order. Every other lease is left to
// expire, unless each might keep a session open until then.
func (r *retakes) freeKeys(n int, d time.Duration) []idleKey {
	keys := make([]idleKey, n)
	var next atomic.Int64
	end := time.Now().Add(d)
	r.parallel(r.workers, func(int) {
		for next.Load() < parallelCalls || r.hasTime(end) {
			i := int(next.Add(1)) - 1
			if i >= n {
				return
			}
			keys[i] = r.freeKey(i%2 == 1 && !r.freesOnDisconnect() && !r.shortOfConns())
		}
	})
	return keys[:min(n, int(next.Load()))]
}

// freeKey ignores errors, which other checks judge. A key that was not freed is not retaken.
func (r *retakes) freeKey(expires bool) idleKey {
	l := r.ledger("A key that is taken again: does a clean-up delete its record without checking it again?")
	req := l.request(max(r.TTL/20, r.caps.MinTTL, locker.MinTTL))
	if !expires {
		req.TTL = r.long
	}
	if err := l.acquire(r.ctx, r.former, req); err != nil {
		l.withdraw(r.former, req.ID, err)
	} else if !expires {
		l.release(r.former)
	}
	return idleKey{l, time.Now()}
}

// promptCleanUp keeps the former holder in use, because a client may clean up only after a call.
func (r *retakes) promptCleanUp() {
	for !r.wait(r.over, retakeHold) {
		_ = r.limited(func(ctx context.Context) error {
			lease, err := r.former.Acquire(ctx, r.request(r.key("in use/"+word(8)), noWait))
			if err != nil {
				return err
			}
			return r.former.Release(ctx, lease)
		})
	}
}

// retake gives the holder the key, unless its former lease has yet to expire.
func (r *retakes) retake(key idleKey) idleKey {
	key.note("the key has been unused for %v", time.Since(key.since).Round(time.Millisecond))
	_ = key.try(r.holder)
	return idleKey{key.ledger, time.Now()}
}

// verifyDue probes and releases the keys that have been held for long enough, and returns the others.
func (r *retakes) verifyDue(held []idleKey) []idleKey {
	for ; len(held) > 0 && time.Since(held[0].since) >= retakeHold; held = held[1:] {
		if _, retaken := held[0].claim(r.holder); retaken && held[0].probe(r.observer) {
			r.watched.Add(1)
		}
		held[0].release(r.holder)
	}
	return held
}
