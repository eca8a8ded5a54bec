package pgbackend

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/clock"
)

// crowded is for how long no further session is asked for after one could not be had.
const crowded = 10 * time.Second

// whileLocked is how often one question finds out whether a migration has the sequence still. The heartbeats of a session would
// otherwise wait behind hundreds of questions that fail.
const whileLocked = 50 * time.Millisecond

// question sends the question, which is answered by asked: then done is closed.
func (b *Backend) question(ctx context.Context, g *grant, done chan struct{}) error {
	most := b.full
	finding := false // whether the sequence is locked still
	for {
		b.mu.Lock()
		if time.Since(b.refused) < crowded {
			most = math.MaxInt // a session with many locks is slow, and better than none
		}
		if g.abandoned {
			b.refuse(g, errWithdrawn)
			b.mu.Unlock()
			return errWithdrawn
		}
		if err, now := b.locked, time.Now(); err != nil && !finding {
			if now.Before(b.askAgain) {
				b.refuse(g, err)
				b.mu.Unlock()
				return err
			}
			b.askAgain = now.Add(whileLocked)
			finding = true
		}
		h := b.holderFor(g.timer(), most)
		if h != nil {
			answered := cmp.Or(done, g.answered)
			if g.asked = done; b.put(g, h) {
				b.mu.Unlock()
				h.exchange(answered)
				return nil
			}
		}
		b.mu.Unlock()
		if err := b.openHolder(ctx, g.timer()); err != nil {
			b.mu.Lock()
			if ctx.Err() == nil && most == b.full && b.holderFor(g.timer(), math.MaxInt) != nil {
				b.refused = time.Now()
				b.mu.Unlock()
				continue
			}
			b.refuse(g, err)
			b.mu.Unlock()
			return err
		}
	}
}

// put puts the question behind what is to be sent. It fails at the server where somebody stands at the gate. Who has been let in by the one that does
// need not mind, unless that one has lost the gate meanwhile, and the next waits with a token.
func (b *Backend) put(g *grant, h *holder) bool {
	prepared, gate := "locker_ask", g.space.gate
	if b.tokens.Load().transactions && len(h.grants) == 0 {
		prepared += drawing // nobody is held up while the server writes it to its disk
	}
	if g.behind != nil {
		gate = g.space.draw
	}
	left := h.left
	sql := fmt.Sprintf("EXECUTE %s(%d, %d, %d, %s)", prepared, g.space.lock, gate, g.space.mark, h.takeOff())
	if _, err := h.enqueue(sql, func(st *statement) { b.asked(g, h, left, st) }); err != nil {
		return false
	}
	b.note(g, h)
	return true
}

// note notes that a session is being asked for a grant.
func (b *Backend) note(g *grant, h *holder) {
	if len(h.grants) == 0 {
		h.first = time.Now()
	}
	g.holder, g.state = h, asking
	h.grants[g] = struct{}{}
}

// asked takes in the answer of the session. It runs on the goroutine that reads there, so that the answers to two questions are
// taken in in the order in which the server gave them.
func (b *Backend) asked(g *grant, h *holder, left mark, st *statement) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if code := codeOf(st.err); code != "" && code != lockNotAvailable && h.left == (mark{}) {
		h.left = left // the statement may have failed before it took this one off
	}
	b.askedLocked(g, h, st)
}

func (b *Backend) askedLocked(g *grant, h *holder, st *statement) {
	switch granted := st.err == nil && st.rows[0][0] != ""; {
	case st.err != nil && h.fate() != nil:
		g.state = orphan
		b.answer(g, fmt.Errorf("%w: %w", errSession, h.fate()))
	case st.err != nil:
		err := st.err
		switch codeOf(err) {
		case undefinedTable: // the next session makes the sequence anew
			h.outdated = true
			err = fmt.Errorf("%w for new locks: %w", errSession, err)
		case lockNotAvailable:
			b.locked, b.askAgain = err, time.Now().Add(whileLocked)
		}
		// The lock may have been taken before the rest failed.
		b.answer(g, err)
		b.free(g)
		b.spawnLocked(h.flush)
	case !granted:
		b.locked = nil // or it would stay, where others hold whatever is asked for
		g.sawHeld = true
		b.leave(g)
		switch e := b.keys[g.req.Key]; {
		case g.req.NoWait || g.abandoned:
			b.refuse(g, &locker.HeldError{Key: g.req.Key})
		default:
			if e.owner == g {
				e.owner = nil
			}
			g.behind = nil
			b.queue(e, g, true)
		}
	default:
		b.locked = nil
		if g.start = b.at(st.start); g.turn == 0 {
			g.turn = g.start.Boot
		}
		if b.tokens.Load().transactions && st.rows[0][0] == "0" {
			b.spawnLocked(func() { b.draw(g, h) })
			return
		}
		if err := b.number(g, h, st); err != nil {
			b.answer(g, err)
			b.free(g)
			b.spawnLocked(h.flush)
			break
		}
		b.granted(g)
	}
	g.wasAsked()
}

// number gives a grant the token that the server has drawn for it, unless it has one, because the lock was passed on to it.
func (b *Backend) number(g *grant, h *holder, st *statement) (err error) {
	if g.passes > 0 {
		h.newest = max(h.newest, g.token)
		return nil
	}
	if g.token, err = drawn(st); err != nil {
		return err
	}
	if g.token <= h.newest {
		h.outdated = true // the sequence was made anew, or set back: the next session jumps
		b.fallen.Store(true)
		return fmt.Errorf("%w for new locks: its tokens fall", errSession)
	}
	h.newest = g.token
	return nil
}

// wasAsked tells that the session has answered.
func (g *grant) wasAsked() {
	if g.asked != nil {
		close(g.asked)
		g.asked = nil
	}
}

// at is what the clocks showed at a moment that has passed: the boot clock is read now, and what has passed since is taken from the
// monotonic one.
func (b *Backend) at(moment time.Time) clock.Reading {
	now := b.clock.Now()
	return clock.Reading{Mono: moment, Boot: now.Boot - now.Mono.Sub(moment)}
}

// granted begins the life of a lease.
func (b *Backend) granted(g *grant) {
	if g.abandoned {
		b.answer(g, errWithdrawn)
		b.free(g)
		b.spawnLocked(g.holder.flush)
		return
	}
	g.state = held
	g.holder.dueIn(max(g.left(b.clock.Now()), 0))
	b.answer(g, nil)
	b.list(b.keys[g.req.Key]) // others may have begun to wait behind it
}

// draw gets a token where there is no sequence, and lets others see it.
func (b *Backend) draw(g *grant, h *holder) {
	token, err := b.drawToken()
	defer h.flush()
	b.mu.Lock()
	defer b.mu.Unlock()
	if err == nil && g.state == asking {
		g.token = token
		// Its answer also says that the session still had the lock when the token was drawn.
		_, err = h.enqueue(fmt.Sprintf("SELECT pg_try_advisory_lock_shared(%s)", g.space.marked(token)), func(st *statement) {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.drew(g, h, st.err)
		})
		if err == nil {
			return
		}
	}
	b.drew(g, h, err)
}

// drew takes in what became of the token. It is called with mu held.
func (b *Backend) drew(g *grant, h *holder, err error) {
	switch fate := h.fate(); {
	case fate != nil:
		if g.state != over { // the end of the session may have been dealt with while the token was drawn
			g.state = orphan
		}
		b.answer(g, fmt.Errorf("%w: %w", errSession, fate))
	case err != nil:
		b.answer(g, err)
		b.free(g)
		b.spawnLocked(h.flush)
	default:
		b.granted(g)
	}
	g.wasAsked()
}
