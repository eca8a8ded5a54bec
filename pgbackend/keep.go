package pgbackend

import (
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// A waiter whose turn has come keeps the lock on its own session, so that no other process of the server has to wake up before the grant. The
// session holds locks from then on, and the waiter takes another one: that from which the lock before has gone, as a rule.

// mostKeeping is how many sessions hold locks with one TTL before those that wait let theirs go to them.
const mostKeeping = 2

// mayStay tells whether a lock may begin its life on a session that the server ends after gateIdle.
func (t timer) mayStay() bool { return !t.quiet && t.ttl > gateIdle }

// mayKeep tells whether a lock with this timer may stay on the session if the wait for it ends now. It is called with mu held.
func (w *waiter) mayKeep(t timer) bool {
	b := w.backend
	return w.newest > 0 && !b.tokens.Load().transactions && t.mayStay() && b.inUse(t) < mostKeeping && time.Since(b.refused) >= crowded
}

// enter is the statement that waits for the gate. If the lock may stay on the session, it draws the token as well: who has the gate is the next, and
// those who pass the lock on meanwhile have smaller ones (tokenStep). So nothing is left to do when the lock comes. It is called with mu held.
func (w *waiter) enter(e *entry, space keyspace) string {
	if !w.mayKeep(e.queue[0].timer()) {
		return w.patient("'f'", "PERFORM pg_advisory_lock(%d)", space.gate)
	}
	return w.patient("'f'", "PERFORM pg_advisory_lock(%d); PERFORM pg_advisory_lock(%d); RAISE INFO '%%', nextval(%s)",
		space.gate, space.draw, w.backend.tokens.Load().sequence)
}

// stay is the statement that waits for the lock. It is called with mu held.
func (w *waiter) stay(e *entry, space keyspace) string {
	t := e.queue[0].timer()
	if w.keeping = w.token > 0 && w.mayKeep(t); w.keeping {
		w.timer, w.becomes = t, w.backend.become(holding, t.ttl)
		return w.patient(fmt.Sprintf("pg_try_advisory_lock(%d)", space.lock), "PERFORM pg_advisory_lock(%d)", space.lock)
	}
	if w.token > 0 { // others of this process may draw one now
		w.newest, w.token = w.token, 0
		_ = w.session.insist(fmt.Sprintf("SELECT pg_advisory_unlock(%d)", space.draw)) // what follows finds out if the session has ended
	}
	return w.patient("'f'", "PERFORM pg_advisory_xact_lock(%d)", space.lock)
}

// keep grants the lock to the first who waits. It answers false if there is none, or none that can have it yet.
func (w *waiter) keep(e *entry) bool {
	b, st := w.backend, w.kept
	w.kept = nil
	b.mu.Lock()
	if len(e.queue) == 0 || e.owner != nil || e.queue[0].timer() != w.timer || b.closed {
		b.mu.Unlock()
		return false
	}
	g := e.queue[0]
	e.queue = e.queue[1:]
	e.owner = g
	h := &holder{session: w.session, backend: b, timer: g.timer(), made: time.Now(), grants: make(map[*grant]struct{}), newest: w.newest, waited: true}
	h.listen(b.brokenBy(h), func() { b.holderEnded(h) })
	b.holders[h.timer] = append(b.holders[h.timer], h)
	token := w.token
	w.session, w.newest, w.token, w.opening = nil, 0, 0, true
	b.note(g, h)
	g.behind = nil

	g.turn = b.clock.Now().Boot
	answer := &statement{start: st.start, rows: [][]string{{strconv.FormatUint(token, 10)}}}
	if g.brief = g.req.FirstTTL > 0 && gateIdle-h.made.Sub(answer.start) >= g.req.FirstTTL; g.brief {
		b.askedLocked(g, h, answer)
	}
	sql := fmt.Sprintf("%s; SELECT pg_try_advisory_lock_shared(%s), pg_advisory_unlock(%d), pg_advisory_unlock(%d)",
		w.becomes, g.space.marked(token), g.space.draw, g.space.gate)
	_, err := h.put(&pgproto3.Query{String: sql}, true, func(st *statement) { b.whole(g, h, answer, st) })
	b.mu.Unlock()
	if err != nil {
		b.whole(g, h, answer, &statement{err: err})
	}
	runtime.Gosched() // who has waited goes first
	h.flush()
	b.mu.Lock()
	defer b.mu.Unlock()
	if h.waits || b.closed { // by now
		return true
	}
	b.watch(h) // also if the session has ended, perhaps before it was a holder
	for g := range h.grants {
		if g.state == held {
			h.dueIn(max(g.left(b.clock.Now()), 0))
		}
	}
	return true
}

// whole takes in that the server's timer is that of the grant's TTL, from the moment on when that was asked for.
func (b *Backend) whole(g *grant, h *holder, answer, st *statement) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if st.err != nil {
		h.cut() // it has the wrong timer; holderEnded finds out
	}
	switch {
	case !g.brief:
		answer.start, answer.err = st.start, st.err
		b.askedLocked(g, h, answer)
	case st.err == nil:
		g.brief, g.start = false, b.at(st.start)
	}
}

// inUse is how many sessions hold locks with this timer.
func (b *Backend) inUse(t timer) (n int) {
	for _, h := range b.holders[t] {
		if len(h.grants) > 0 {
			n++
		}
	}
	return n
}

// crowdedOut waits for a moment if the server had no session left because waiters have given theirs away. It answers false for other errors.
func (w *waiter) crowdedOut(err error) bool {
	const tooMany = "53300"
	b := w.backend
	b.mu.Lock()
	if codeOf(err) != tooMany || !b.waitersHaveLeft() {
		b.mu.Unlock()
		return false
	}
	b.refused = time.Now() // from now on waiters keep their sessions
	b.mu.Unlock()
	pause := time.NewTimer(slice / 5)
	defer pause.Stop()
	select {
	case <-pause.C:
	case <-w.cancel:
	case <-b.ctx.Done():
	}
	return b.ctx.Err() == nil
}

// waitersHaveLeft tells whether there are holders whose sessions were there to wait.
func (b *Backend) waitersHaveLeft() bool {
	for _, hs := range b.holders {
		if slices.ContainsFunc(hs, func(h *holder) bool { return h.waited }) {
			return true
		}
	}
	return false
}

// become is the statement that gives a session another role.
func (b *Backend) become(r role, idle time.Duration) string {
	return fmt.Sprintf("SET application_name = %s; ", quoteText(b.labelOf(r, idle))) + setTimers(idle)
}

// reuse takes a session that holds nothing any more: whoever needs one to hold a lock at once opens another, as this waiter would.
func (w *waiter) reuse() {
	b := w.backend
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, hs := range b.holders {
		for _, h := range hs {
			if len(h.grants) == 0 && !h.first.IsZero() && h.accepts() && !b.marks(h.session) {
				b.remove(h)
				h.stop()
				h.waits = true
				h.listen(nil, nil)
				h.sweep()
				w.session, w.newest, w.token, w.awake = h.session, h.newest, 0, false
				return
			}
		}
	}
}
