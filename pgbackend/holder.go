package pgbackend

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/locker/locker"
)

// timer is what leases must have in common to share a session: the server's timer that frees them.
type timer struct {
	ttl   time.Duration
	quiet bool // for leases that are not extended: no heartbeat of others starts the timer again
}

// holder is a session that holds locks. Its fields belong to Backend.mu.
type holder struct {
	*session
	backend *Backend
	timer   timer
	made    time.Time           // when it was ready
	grants  map[*grant]struct{} // that it holds, or that it was asked for
	first   time.Time           // when the first of them came
	empty   time.Time           // when the last of them went
	tick    *time.Timer
	expiry  *time.Timer // looks for leases whose time is over
	due     time.Time   // when it does; zero if there are none
	known   time.Time   // when it was last seen to be the same process

	newest   uint64 // token that it has drawn
	left     mark   // of a lock that it has let go, to be taken off by a later statement
	outdated bool   // it takes no more grants: see askedLocked
	waits    bool   // a waiter has taken its session back
	waited   bool   // it came from a waiter, with its first lock
}

// accepts tells whether a holder takes one more grant.
func (h *holder) accepts() bool {
	if h.outdated || !h.alive() || h.stalled(patience) {
		return false
	}
	// A grant starts the timer of all again; those that are not extended bear that for a moment only.
	return !h.timer.quiet || len(h.grants) == 0 || time.Since(h.first) < h.timer.ttl/8
}

// manyLocks is how many a session is given at most: the server looks at all of them whenever it has answered a statement, which takes it
// 0.1 µs each.
const manyLocks = 5000

// holderFor returns a session with fewer than most locks on which a grant can be asked for. Call it, and send the question, without
// letting go of mu.
func (b *Backend) holderFor(t timer, most int) *holder {
	for _, h := range b.holders[t] {
		if len(h.grants) < most && h.accepts() {
			return h
		}
	}
	return nil
}

// openHolder makes one more session for locks.
func (b *Backend) openHolder(ctx context.Context, t timer) error {
	b.mu.Lock()
	o := b.opening[t]
	if o == nil && b.holderFor(t, b.full) != nil { // it has just been opened
		b.mu.Unlock()
		return nil
	}
	if o == nil {
		o = &opening{done: make(chan struct{})}
		if b.closed {
			b.mu.Unlock()
			return locker.ErrClosed
		}
		b.opening[t] = o
		b.spawnLocked(func() {
			h, err := b.makeHolder(t)
			b.mu.Lock()
			defer b.mu.Unlock()
			delete(b.opening, t)
			if o.err = err; err == nil {
				b.holders[t] = append(b.holders[t], h)
				b.watch(h)
			}
			close(o.done)
		})
	}
	b.mu.Unlock()
	select {
	case <-o.done:
		return o.err
	case <-ctx.Done():
		return ctx.Err()
	case <-b.ctx.Done():
		return locker.ErrClosed
	}
}

// watch begins to look after a holder.
func (b *Backend) watch(h *holder) {
	h.tick = time.AfterFunc(h.period(), h.look(b))
	h.expiry = time.AfterFunc(forever, h.expire(b))
	if !h.alive() {
		b.spawnLocked(func() { b.holderEnded(h) })
	}
}

func (b *Backend) makeHolder(t timer) (*holder, error) {
	for try := 0; ; try++ {
		s, err := b.connect(b.ctx, holding, t.ttl)
		if err != nil {
			return nil, err
		}
		if !b.adopt(s) {
			return nil, locker.ErrClosed
		}
		h := &holder{session: s, backend: b, timer: t, grants: make(map[*grant]struct{}), empty: time.Now()}
		s.listen(b.brokenBy(h), func() { b.holderEnded(h) })
		if h.newest, err = b.prepareHolder(h.session, t.ttl); err == nil {
			h.made = time.Now()
			return h, nil
		}
		s.close()
		b.drop(s)
		if codeOf(err) != undefinedTable || try > 0 {
			return nil, err
		}
		if err := b.findTokensAgain(); err != nil { // the sequence is gone with the server's data
			return nil, err
		}
	}
}

// prepareHolder makes a session ready to hold locks. All statements are under way at once.
func (b *Backend) prepareHolder(s *session, ttl time.Duration) (newest uint64, err error) {
	fallen := b.fallen.Load()
	if fallen { // no jump helps if the sequence was altered
		if err := b.findTokensAgain(); err != nil {
			return 0, err
		}
	}
	ctx, cancel := context.WithTimeout(b.ctx, setUp)
	defer cancel()
	var sent []*statement
	tokens := b.tokens.Load()
	// Where a migration has locked the sequence, this must not leave one process behind after the other.
	statements := append([]string{fmt.Sprintf("SET lock_timeout = %d", millis(setUp/5))}, tokens.holderStatements(fallen)...)
	if b.marks(s) {
		statements = append(statements, fmt.Sprintf("SELECT pg_advisory_lock_shared(%d)", s.mark))
	}
	statements = append(statements, setTimers(ttl))
	if !tokens.transactions {
		statements = append(statements, "SELECT nextval("+tokens.sequence+")") // whatever it grants has a greater token
	}
	for _, sql := range statements {
		st, err := s.enqueue(sql, nil)
		if err != nil {
			return 0, err
		}
		sent = append(sent, st)
	}
	s.flush()
	for _, st := range sent {
		if _, err := st.wait(ctx); err != nil {
			return 0, err
		}
	}
	if !tokens.transactions {
		jumped := sent[1].rows
		if len(jumped) == 0 {
			return 0, errOutOfStep
		}
		s.jumps = jumped[len(jumped)-1][0]
		newest, err = drawn(sent[len(sent)-1])
	}
	if err == nil && fallen {
		b.fallen.Store(false)
	}
	return newest, err
}

const undefinedTable = "42P01"

// leastWait is how long one question may wait at the server. There may be hundreds of them, one after the other.
const leastWait = 5 * time.Millisecond

// setTimers is the statement that makes a session fit to hold locks with this TTL. Heartbeats would wait behind questions for which the server
// waits: it does where a migration has locked the sequence. And a process that cannot write its answers, because nobody takes them, does not
// look at the timer of idle sessions.
func setTimers(ttl time.Duration) string {
	return fmt.Sprintf("SET lock_timeout = %d; SET tcp_user_timeout = %d; ", millis(min(ttl/10, leastWait)), millis(ttl)) + setIdle(ttl)
}

// setIdle is the statement that makes a time the one after which the server ends an idle session.
func setIdle(d time.Duration) string { return fmt.Sprintf("SET idle_session_timeout = %d", millis(d)) }

// drop forgets a session that has ended.
func (b *Backend) drop(s *session) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.sessions, s)
}

// period is how often a holder is looked after.
func (h *holder) period() time.Duration { return min(max(h.timer.ttl/3, minTTL/3), 5*time.Second) }

// keptEmpty is how long a session without locks is kept.
func (h *holder) keptEmpty() time.Duration { return min(max(3*h.timer.ttl, time.Second), time.Minute) }

// look keeps an unused session alive for a while, so that the next lock need not wait for a new one, and gives up a session
// that does not answer. Nobody keeps those alive that hold something: their callers do, or the server ends them.
func (h *holder) look(b *Backend) func() {
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.closed || h.waits || !h.alive() {
			return
		}
		patient := max(h.timer.ttl, time.Second) // nothing sent since was answered, so no lease on it can be trusted any more
		if !h.relied() {
			patient = min(patient, 2*patience)
		}
		switch unused := len(h.grants) == 0; {
		case h.stalled(patient):
			h.cut()
			return
		case unused && time.Since(h.empty) > h.keptEmpty() && !b.waitsFor(h.timer):
			b.remove(h)
			b.spawnLocked(h.close)
			return
		case unused:
			h.sweep()
			b.spawnLocked(h.flush)
		}
		h.tick.Reset(h.period())
	}
}

// sweep has the mark that was left taken off with the next flush.
func (h *holder) sweep() {
	_, _ = h.enqueue("SELECT pg_advisory_unlock_shared("+h.takeOff()+")", nil) // a session that has ended has none
}

// takeOff is SQL for the mark that was left, which is gone then: the function that takes one off does nothing with NULL.
func (h *holder) takeOff() string {
	left := h.left
	if h.left = (mark{}); left == h.left {
		return "NULL, NULL"
	}
	return left.String()
}

// relied tells whether somebody relies on a lock of the session.
func (h *holder) relied() bool {
	for g := range h.grants {
		if g.state == held {
			return true
		}
	}
	return false
}

// waitsFor tells whether a request waits that will need a session like this. When it gets its turn others may want connections too.
func (b *Backend) waitsFor(t timer) bool {
	if len(b.holders[t]) > 1 {
		return false
	}
	for _, e := range b.keys {
		if slices.ContainsFunc(e.queue, func(g *grant) bool { return g.timer() == t }) {
			return true
		}
	}
	return false
}

func (b *Backend) remove(h *holder) {
	hs := b.holders[h.timer]
	for i := range hs {
		if hs[i] == h {
			b.holders[h.timer] = append(hs[:i:i], hs[i+1:]...)
			break
		}
	}
	if len(b.holders[h.timer]) == 0 {
		delete(b.holders, h.timer)
	}
}

// holderEnded tells those whose locks have gone with their session.
func (b *Backend) holderEnded(h *holder) {
	b.mu.Lock()
	b.remove(h)
	delete(b.sessions, h.session)
	h.stop()
	var told []func(locker.Reason)
	for g := range h.grants {
		switch g.state {
		case held:
			if g.req.Lost != nil {
				told = append(told, g.req.Lost)
			}
			fallthrough
		case asking, freeing:
			g.state = orphan
		}
		b.disown(g)
	}
	unresolved := len(h.grants) > 0 && !h.certain() && !b.closed
	b.mu.Unlock()
	for _, lost := range told {
		lost(locker.ReasonDisconnected)
	}
	if unresolved {
		b.resolve(h.session)
	}
	if !h.certain() && len(h.grants) > 0 {
		return // closed
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for g := range h.grants {
		// Where a Release was sent, nothing else frees a lock before the end of its time but the server, who says so instead of answering.
		// Afterwards nobody can tell which of the two it was.
		g.unsure = g.tried && !g.freed && !h.last() && b.timeIsOver(g)
		b.settle(g, !g.freed && (!g.tried || b.timeIsOver(g) || h.last()))
	}
}

// stop ends what is done now and then. A session that has ended at once had nothing to do yet.
func (h *holder) stop() {
	if h.tick != nil {
		h.tick.Stop()
		h.expiry.Stop()
	}
}

const (
	forever = 100 * 365 * 24 * time.Hour
	// often is how soon leases are looked for again whose time is over. Each look is at all of a session.
	often = 5 * time.Millisecond
)

// expire frees the locks whose time is over although their session lives on. There is one timer for all of a session, because each
// would cost a tenth of what a lock takes of the heap. A lease that is extended does not set it anew: it looks in vain then.
func (h *holder) expire(b *Backend) func() {
	return func() {
		b.mu.Lock()
		h.due = time.Time{}
		next, now := forever, b.clock.Now()
		for g := range h.grants {
			if g.state != held || b.closed {
				continue
			}
			if left := g.left(now); left > 0 {
				next = min(next, left)
				continue
			}
			g.expired = true
			b.free(g)
		}
		if next < forever {
			h.dueIn(max(next, often))
		}
		b.mu.Unlock()
		h.flush()
	}
}

// dueIn sets the timer that looks for leases whose time is over, unless it is set for a sooner time.
func (h *holder) dueIn(d time.Duration) {
	if due := time.Now().Add(d); h.expiry != nil && (h.due.IsZero() || due.Before(h.due)) {
		h.due = due
		h.expiry.Reset(d)
	}
}
