package pgbackend

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/locker/locker"
)

// Extend implements [locker.Locker].
func (b *Backend) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	if err := b.ready(ctx); err != nil {
		return lease, b.fail("extend", lease.Key, err)
	}
	g, err := b.grantOf(lease)
	if err != nil {
		return lease, b.fail("extend", lease.Key, err)
	}
	b.mu.Lock()
	holds, h := g.state == held && !b.timeIsOver(g), g.holder
	b.mu.Unlock()
	if !holds { // and the server may keep it from others still, for the sake of its neighbours
		return lease, b.lostOr(ctx, "extend", g)
	}

	st, err := h.beat(ctx)
	switch {
	case err != nil && h.fate() != nil && ctx.Err() == nil:
		return lease, b.lostOr(ctx, "extend", g)
	case err != nil:
		return lease, b.fail("extend", lease.Key, err)
	case len(st.rows) > 0 && st.rows[0][0] != h.pid:
		h.cut() // the locks are on another session, if anywhere
		return lease, b.fail("extend", lease.Key, errors.New(poolerCure))
	}
	b.mu.Lock()
	if g.state != held || b.timeIsOver(g) { // by now, and its release may not have come through
		b.mu.Unlock()
		return lease, b.lostOr(ctx, "extend", g)
	}
	defer b.mu.Unlock()
	if st.start.After(g.start.Mono) {
		g.start = b.at(st.start)
	}
	lease.Start, lease.TTL = g.start.Mono, g.timer().ttl
	return lease, nil
}

// beat starts the server's timer again. A pooler may have passed the session on, so the server is asked who it is; but whenever it
// has answered a statement, it looks at all locks of the session. Where there are so many that their heartbeats come one after the other, most of
// them are the one message that it only confirms.
func (h *holder) beat(ctx context.Context) (*statement, error) {
	b := h.backend
	b.mu.Lock()
	asks := b.pooled.Load() || time.Since(h.known) > h.timer.ttl/4
	if h.left != (mark{}) {
		h.sweep()
	}
	b.mu.Unlock()
	if asks {
		st, err := h.ask(ctx, "EXECUTE locker_pulse")
		if err == nil && st.rows[0][0] == h.pid {
			b.mu.Lock()
			h.known = st.start
			b.mu.Unlock()
		}
		return st, err
	}
	st, err := h.put(&pgproto3.Sync{}, false, nil)
	if err != nil {
		return nil, err
	}
	h.exchange(st.done)
	return st.wait(ctx)
}

// lostOr waits until it is certain that nothing is left of a grant at the server.
func (b *Backend) lostOr(ctx context.Context, op string, g *grant) error {
	if err := b.wait(ctx, op, g, b.endOf(g)); err != nil {
		return err
	}
	return locker.ErrLost
}

// Release implements [locker.Locker].
func (b *Backend) Release(ctx context.Context, lease locker.Lease) error {
	if err := b.ready(ctx); err != nil {
		return b.fail("release", lease.Key, err)
	}
	if lease.Token == 0 && lease.State == nil {
		return b.withdraw(ctx, lease)
	}
	g, err := b.grantOf(lease)
	if err != nil {
		return b.fail("release", lease.Key, err)
	}
	b.mu.Lock()
	var h *holder
	if g.state == held {
		b.offer(g)
	}
	if g.state == held {
		b.finish(g.req.ID)
		g.tried, h = true, g.holder
		if !b.pass(g) {
			b.free(g)
		}
	}
	end := g.end()
	b.mu.Unlock()
	if h != nil {
		h.exchange(end)
	}
	return b.verdict(ctx, g)
}

// free sends the release of a lock. What is sent afterwards on this session finds it free.
func (b *Backend) free(g *grant) {
	g.state = freeing
	_, err := g.holder.put(b.releasing(g), true, func(st *statement) {
		freed := len(st.rows) > 0 && st.rows[0][0] == "t"
		if st.err != nil || !freed && g.token > 0 {
			b.mu.Lock()
			g.freed = freed
			g.tried = g.tried && st.err != nil // else the server has said that it was lost before
			b.mu.Unlock()
			g.holder.cut() // nobody knows what it holds; holderEnded finds out
			return
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		b.settle(g, !freed || g.expired)
	})
	g.tried = g.tried && err == nil
	if err == nil {
		if e := b.keys[g.req.Key]; e != nil && !g.leaving {
			e.leaving++
			g.leaving = true
		}
		b.disown(g)
	}
}

// releasing is the message that lets a lock go. To call the function is the least for the server to do while somebody waits for it. That leaves the
// mark, for a later statement to take off. A session leaves one at most.
func (b *Backend) releasing(g *grant) pgproto3.FrontendMessage {
	h, m := g.holder, g.space.marked(g.token)
	switch {
	case g.token == 0:
		return &pgproto3.Query{String: fmt.Sprintf("SELECT pg_advisory_unlock(%d)", g.space.lock)}
	case h.left != mark{}, b.pooled.Load(): // not every pooler knows calls
		return &pgproto3.Query{String: fmt.Sprintf("EXECUTE locker_free(%d, %s)", g.space.lock, m)}
	}
	h.left = m
	const unlock = 2884 // the number of pg_advisory_unlock(int8) on every server
	return &pgproto3.FunctionCall{Function: unlock, Arguments: [][]byte{strconv.AppendInt(nil, g.space.lock, 10)}}
}

// verdict waits for the end of a grant. A waiter tells of a grant before it has opened the gate again, so a lock that is
// released at once may be free behind a gate at which others fail: wait for that too.
func (b *Backend) verdict(ctx context.Context, g *grant) error {
	err := b.wait(ctx, "release", g, b.endOf(g))
	if err == nil && g.behind != nil {
		err = b.wait(ctx, "release", g, g.behind)
	}
	if err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case g.unsure:
		g.unsure = false // who asks again has had this answer
		return &locker.Error{Op: "release", Key: g.req.Key, Backend: name, Err: errUnanswered}
	case g.lost:
		return locker.ErrLost
	}
	return nil
}

var errUnanswered = errors.New("the session ended before it answered: it has freed the lock, or the lock's time was over first")

func (b *Backend) endOf(g *grant) <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	return g.end()
}

func (b *Backend) wait(ctx context.Context, op string, g *grant, done <-chan struct{}) error {
	if isClosed(done) { // without a look at ctx, whose Done costs a timer
		return nil
	}
	select {
	case <-done:
		return nil
	case <-b.ctx.Done():
		return locker.ErrClosed
	case <-ctx.Done():
		return b.fail(op, g.req.Key, ctx.Err())
	}
}

// withdraw undoes a request whatever has become of it.
func (b *Backend) withdraw(ctx context.Context, lease locker.Lease) error {
	b.mu.Lock()
	b.finish(lease.ID)
	g := b.requests[lease.ID]
	if g == nil || g.req.Key != lease.Key {
		b.mu.Unlock()
		return nil
	}
	var h *holder
	if g.state == held {
		h = g.holder
		b.free(g)
	} else {
		b.abandon(g)
		g.withdrawn = true // its Acquire may run still, and must not ask again when the ID is forgotten
		b.answer(g, errWithdrawn)
	}
	b.mu.Unlock()
	if h != nil {
		h.flush()
	}
	if err := b.verdict(ctx, g); !errors.Is(err, locker.ErrLost) {
		return err
	}
	return nil
}

// grantOf refuses leases that this Backend has not granted.
func (b *Backend) grantOf(lease locker.Lease) (*grant, error) {
	if g, ok := lease.State.(*grant); ok && g.holder != nil && g.holder.backend == b {
		return g, nil
	}
	return nil, errors.New("the lease was granted by another Locker: give it back to that one")
}

// finish remembers a request that is over.
func (b *Backend) finish(id string) {
	if !b.isFinished(id) {
		b.finished[id] = struct{}{}
		b.forget = append(b.forget, finished{id, time.Now()})
	}
}

func (b *Backend) isFinished(id string) bool {
	for len(b.forget) > 0 && time.Since(b.forget[0].at) > remembered {
		delete(b.finished, b.forget[0].id)
		b.forget = b.forget[1:]
	}
	_, ok := b.finished[id]
	return ok
}
