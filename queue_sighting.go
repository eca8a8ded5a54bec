package locker

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// A call in the local queue hears nothing from the server, but ErrHeld needs evidence. So the callers of
// one key share what the server has told any of them. If nothing is recent when a wait nears its limit,
// the Client inspects the key.
const (
	// maxLookLead is how long before the limit that is, or halfway through a shorter wait. It leaves time
	// for a slow reply.
	maxLookLead = 2 * time.Second
	// maxSightingAge is how old a sighting may be then.
	maxSightingAge = time.Second
)

// A sighting is evidence from the server that a key was held.
type sighting struct {
	held        error     // a *HeldError
	at          time.Time // zero if there is no sighting
	own         bool      // the holder was a lock of this Client
	onlyReaders bool      // perhaps, so another reader may not have been excluded
}

// sightingOf returns the evidence that a valid lock of this Client gives.
func sightingOf(l *Lock) sighting {
	held := &HeldError{Key: l.Key(), Holder: l.Holder()}
	return sighting{held: held, at: time.Now(), own: true, onlyReaders: l.Shared()}
}

// scheduleLook provides for a sighting by the limit of w, unless stop is called first.
func (c *Client) scheduleLook(ctx context.Context, key string, w *waiter) (stop func() bool) {
	now := time.Now()
	left := w.deadline.Sub(now)
	untilLook := left - min(left/2, maxLookLead)
	w.trustsFrom = now.Add(max(0, untilLook-maxSightingAge))
	return time.AfterFunc(untilLook, func() { c.look(ctx, key, w) }).Stop
}

// note records a sighting, unless the line has a later one. The caller holds queue.mu.
func (l *line) note(seen sighting) {
	if seen.held != nil && !seen.at.Before(l.seen.at) {
		l.seen = seen
	}
}

// shareRefusal passes the result of a request on to the other callers of its key, if it was ErrHeld. It
// counts from when the request was sent, because the server may have been silent since its first reply.
func (q *queue) shareRefusal(key string, sent time.Time, err error) {
	if !errors.Is(err, ErrHeld) {
		return
	}
	held := &HeldError{Key: key}
	if refusal, ok := errors.AsType[*HeldError](err); ok {
		held.Holder = refusal.Holder
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if l, ok := q.lines[key]; ok {
		l.note(sighting{held: held, at: sent})
	}
}

// evidence returns the error of a recent sighting that excludes w, or nil. The caller holds queue.mu.
func (w *waiter) evidence() error {
	seen := w.line.seen
	outdated := seen.at.Before(w.trustsFrom)
	released := seen.own && w.admitted // that is why w was admitted
	compatible := seen.onlyReaders && w.shared
	if outdated || released || compatible {
		return nil
	}
	return seen.held
}

// explainTimeout names the cause of a wait that has run out without a reply of its own. W is nil if the
// call was never queued.
func (c *Client) explainTimeout(w *waiter, err error) error {
	if w == nil || w.deadline.IsZero() || !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	if namesCause(c.outage.explain(err)) { // waitError adds a recent outage
		return err
	}
	c.queue.mu.Lock()
	held := w.evidence()
	c.queue.mu.Unlock()
	if held == nil {
		return err
	}
	return fmt.Errorf("%w: %w", context.DeadlineExceeded, held)
}
