package locker

import (
	"context"
	"time"

	"github.com/locker/locker/internal/pace"
)

// A look is an inspection for the waiters of a line. It only improves their errors, so a Client has few
// in flight. If the backend has batches, their rate is limited too, and the keys that wait meanwhile share
// one. On PostgreSQL, each reads the whole lock table.
const (
	maxLookers = 4
	lookWindow = 2 * time.Millisecond   // before a looker's first batch, to collect a burst
	lookPause  = 100 * time.Millisecond // after each batch, and after a failure
)

// dueLook is a look that has not been sent.
type dueLook struct {
	values context.Context // of the waiter that asked first; the look outlasts it
	key    string
	line   *line
}

// look gets a sighting for w, unless there is one or a look is under way.
func (c *Client) look(ctx context.Context, key string, w *waiter) {
	q := &c.queue
	holder := q.holderOf(key, anyLock)
	if holder != nil && holder.renewalsFail() {
		return
	}
	if c.begin(&c.work) != nil {
		return
	}
	defer c.work.Done()
	mayInspect := !c.doubtsInspector()
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case holder != nil:
		w.line.note(sightingOf(holder))
	case mayInspect && !w.line.looking && w.evidence() == nil:
		w.line.looking = true
		q.dueLooks = append(q.dueLooks, dueLook{values: ctx, key: key, line: w.line})
		if q.lookers < maxLookers {
			q.lookers++
			c.work.Go(c.sendLooks)
		}
	}
}

// sendLooks sends the looks that are due, until there is none.
func (c *Client) sendLooks() {
	batched := c.inspectsInBatches()
	limit := 1
	if batched {
		limit = MaxPermits
		pace.Sleep(c.ctx, lookWindow)
	}
	for looks := c.queue.takeLooks(limit); len(looks) > 0; looks = c.queue.takeLooks(limit) {
		seen, err := c.sight(looks)
		c.queue.finishLooks(looks, seen)
		if batched || err != nil {
			pace.Sleep(c.ctx, lookPause)
		}
	}
}

// takeLooks returns up to limit looks whose keys are still wanted. If there is none, the looker must stop.
func (q *queue) takeLooks(limit int) (looks []dueLook) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.dueLooks) > 0 && len(looks) < limit {
		if next := q.dueLooks[0]; q.lines[next.key] == next.line {
			looks = append(looks, next)
		}
		q.dueLooks = q.dueLooks[1:]
	}
	if len(looks) == 0 {
		q.dueLooks = nil // its array still has the waiters' contexts
		q.lookers--
	}
	return looks
}

func (q *queue) finishLooks(looks []dueLook, seen []sighting) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for i, look := range looks {
		look.line.looking = false
		look.line.note(seen[i])
	}
}

// sight sends one request. Even if that fails, it returns a sighting for each look, which is zero unless
// its key was held.
func (c *Client) sight(looks []dueLook) ([]sighting, error) {
	call := within(context.WithoutCancel(looks[0].values), c.ctx, inspectTimeout)
	defer call.end()
	seen := make([]sighting, len(looks))
	if len(looks) == 1 {
		h, err := c.inspectServer(call, looks[0].key)
		if err == nil && h.Token != 0 {
			held := &HeldError{Key: looks[0].key, Holder: h.Holder}
			seen[0] = sighting{held: held, at: time.Now(), onlyReaders: h.Readers > 0 && h.Waiters <= 0}
		}
		return seen, err
	}
	keys := make([]string, len(looks))
	for i, look := range looks {
		keys[i] = look.key
	}
	batches, _ := As[BatchInspector](c.locker)
	tokens, err := batches.InspectTokens(call, keys)
	if err != nil || len(tokens) != len(keys) {
		return seen, err
	}
	for i, token := range tokens {
		if token != 0 {
			seen[i] = sighting{held: &HeldError{Key: keys[i]}, at: time.Now(), onlyReaders: true}
		}
	}
	return seen, nil
}
