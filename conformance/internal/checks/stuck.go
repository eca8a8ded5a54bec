package checks

import (
	"errors"
	"slices"
	"time"

	"github.com/locker/locker"
)

// A stall can make a key late, but cannot keep it locked for good. This file tells the two apart, so
// that a check which has found a stuck key is not repeated.

// liveRequests has the requests for one key that may be at the server, by ID. The value is when the
// request's TTL has ended at the latest, and is zero if a call's outcome is unknown.
type liveRequests map[string]time.Time

// update applies the result of a call for the request with the given ID.
func (r liveRequests) update(e *entry, id string) {
	until, listed := r[id]
	switch {
	case e.what == methodRelease && known(e.err):
		delete(r, id)
	case e.what == methodRelease, isPlainlyHeld(e.err), errors.Is(e.err, locker.ErrLost):
		// The call has added nothing.
	case e.err != nil:
		r[id] = time.Time{}
	case !listed || !until.IsZero() && until.Before(e.at.Add(e.lease.TTL)):
		r[id] = e.at.Add(e.lease.TTL)
	}
}

// refusedWithoutCause reports whether the last call on the key was refused, although every request for
// it has been released, withdrawn or refused, or has outlived its TTL.
func (j *journal) refusedWithoutCause(key string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	k := j.record(key)
	for _, until := range k.live {
		if until.IsZero() || time.Now().Before(until) {
			return false
		}
	}
	return k.refused && len(k.pending) == 0
}

// lookForStuckKey runs after a failure that a stall could explain. It makes the failure final if a key
// that nobody can hold is still refused after every delay that the backend declares.
func (t *trial) lookForStuckKey() {
	// A server fault and a child process can both hold a key in ways that the journal does not show.
	journalIsComplete := !t.check.disruptive && t.check.needs&needProcess == 0
	if !t.result().timing || !journalIsComplete || t.ctx.Err() != nil {
		return
	}
	keys := slices.DeleteFunc(t.journal.allKeys(), func(key string) bool { return !t.journal.refusedWithoutCause(key) })
	if len(keys) == 0 {
		return
	}
	t.heal()
	observer, _ := t.open()
	const tries = 10 // counted, so that another stall cannot use up the time
	began := time.Now()
	for range tries {
		t.pass((2*t.freed() + t.caps.Fallback) / tries)
		for !t.staysRefused(observer, keys[0]) {
			if keys = keys[1:]; len(keys) == 0 {
				return
			}
		}
	}
	t.Logf("%q is stuck: every request for it has ended, and it was still refused %v after the failure",
		keys[0], time.Since(began).Round(time.Millisecond))
	t.makeFinal()
}

// staysRefused tries the key, and reports whether it was refused without cause.
func (t *trial) staysRefused(observer locker.Locker, key string) bool {
	req := t.request(key, noWait)
	_, err := observer.Acquire(t.ctx, req)
	refused := t.journal.refusedWithoutCause(key)
	if !leavesNothing(observer, err) {
		_ = observer.Release(t.ctx, locker.Lease{Key: key, ID: req.ID}) // it expires anyway
	}
	return refused
}
