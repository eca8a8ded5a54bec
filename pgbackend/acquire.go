package pgbackend

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
)

// outage is how long at least an Acquire without a deadline waits to hear what has become of a session that ended before it answered. The server
// ends it within a TTL, if it can be reached.
const outage = 10 * time.Second

// Acquire implements [locker.Locker].
func (b *Backend) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if err := req.Validate(); err != nil {
		return locker.Lease{}, b.fail("acquire", req.Key, err)
	}
	const tries = 5
	var locked time.Time // since when a table lock stands in the way
	for try := 1; ; try++ {
		if err := b.ready(ctx); err != nil {
			return locker.Lease{}, b.fail("acquire", req.Key, err)
		}
		began := time.Now()
		g, mine, free, err := b.request(req)
		for errors.Is(err, errUnsure) && b.ownerDecided(ctx, req.Key) {
			g, mine, free, err = b.request(req)
		}
		if errors.Is(err, errUnsure) {
			return locker.Lease{}, b.fail("acquire", req.Key, fmt.Errorf("%w: %w", ctx.Err(), err))
		}
		if err == nil && free {
			err = b.question(ctx, g, nil)
		}
		if err == nil {
			err = b.await(ctx, g, mine)
		}
		again := errors.Is(err, errSession) && try < tries && !b.tooSlow(g, began)
		if codeOf(err) == lockNotAvailable {
			if locked.IsZero() {
				locked = time.Now()
			}
			if time.Since(locked) < req.TTL/10 { // a short migration need not be noticed
				again = true
				try--
			}
		}
		if again && codeOf(err) == lockNotAvailable {
			pause := time.NewTimer(whileLocked)
			select {
			case <-pause.C:
			case <-ctx.Done():
			case <-b.ctx.Done():
			}
			pause.Stop()
		}
		if again {
			// The session may have ended long before. Ask again once it is certain that it holds nothing.
			patient := max(outage, req.TTL+req.TTL/10+patience)
			if until, ok := ctx.Deadline(); ok {
				patient = max(patient, time.Until(until)+patience)
			}
			known := time.NewTimer(patient)
			select {
			case <-known.C:
				err = fmt.Errorf("the server was not reached again for %v: %w", patient, err)
			case <-b.endOf(g):
				if known.Stop(); !b.isWithdrawn(g) {
					continue
				}
				err = errWithdrawn
			case <-ctx.Done():
				err = fmt.Errorf("%w: %w", ctx.Err(), err)
			case <-b.ctx.Done():
			}
			known.Stop()
		}
		switch held := (*locker.HeldError)(nil); {
		case err == nil && !mine:
			return b.again(ctx, g)
		case err == nil:
			return b.lease(g), nil
		case errors.As(err, &held) && ctx.Err() == nil && req.NoWait:
			return locker.Lease{}, held
		}
		return locker.Lease{}, b.fail("acquire", req.Key, err)
	}
}

func (b *Backend) isWithdrawn(g *grant) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return g.withdrawn
}

// tooSlow tells that a session which was opened for this try has ended because its answer was not here within the TTL. The next
// one's would not be either.
func (b *Backend) tooSlow(g *grant, began time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	h := g.holder
	return h != nil && h.made.After(began) && time.Since(h.made) >= g.timer().ttl*9/10 // the news of its end may be as quick as an answer
}

// errSession is matched by the failure of a question whose session ended before it was answered.
var errSession = errors.New("the session of the lock ended")

// request notes a request, or finds it where it was made before. What is free as far as this process knows is to be asked for at the
// server; else the request waits, and others may have asked for it before this returns.
func (b *Backend) request(req locker.Request) (g *grant, mine, free bool, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch g := b.requests[req.ID]; {
	case b.closed:
		return nil, false, false, locker.ErrClosed
	case b.isFinished(req.ID):
		return nil, false, false, errWithdrawn
	case g != nil && g.req.Key != req.Key:
		return nil, false, false, errors.New("the request's ID is that of a request for another key: mint one for each")
	case g != nil && g.refused:
		return nil, false, false, errUnsure
	case g != nil:
		return g, false, false, nil
	}
	g = &grant{
		req: req, space: spaceOf(b.opts.Prefix, req.Key),
		answered: make(chan struct{}),
	}
	e := b.entry(g)
	if o := e.owner; o != nil && o.state == asking && o.abandoned && o.holder != nil && o.holder.stalled(patience) {
		o.holder.outdated = true // should it answer after all, it may not get a second question for this key
		b.disown(o)              // nobody wants it, and its session may not answer for long: the server tells whether it has the lock
		e = b.entry(g)
	}
	if e.leaving > 0 {
		e.offers = offers
	}
	taken := e.owner != nil || len(e.queue) > 0
	switch {
	case taken && req.NoWait && len(e.queue) == 0 && e.owner.state != held:
		return nil, false, false, errUnsure
	case taken && req.NoWait && len(e.queue) == 0 && b.timeIsOver(e.owner):
		e.owner.holder.dueIn(0) // the timer is late, and the server may have freed the lock already
		return nil, false, false, errUnsure
	case taken && req.NoWait:
		return nil, false, false, &locker.HeldError{Key: req.Key}
	}
	b.requests[req.ID] = g
	if taken {
		g.sawHeld = true
		b.queue(e, g, false)
		return g, true, false, nil
	}
	e.owner = g
	return g, true, true, nil
}

// errUnsure is the failure of a request that does not wait while another of this process may get its key, or have lost it: only
// the server's answer to that one tells whether the key is held. It is also that of one that was refused and is not over yet.
var errUnsure = errors.New("the outcome of an earlier request for the key is not known")

// ownerDecided waits until more may be known of the request that owns a key. It is false if ctx ends before.
func (b *Backend) ownerDecided(ctx context.Context, key string) bool {
	var answered <-chan struct{}
	soon := time.Millisecond // it is on its way out
	b.mu.Lock()
	if e := b.keys[key]; e != nil && e.owner != nil {
		if answered = e.owner.answered; e.owner.state == asking { // it may be let wait instead of answered, or be given up
			soon = 2 * time.Millisecond
		}
	}
	b.mu.Unlock()
	pause := time.NewTimer(soon)
	defer pause.Stop()
	select {
	case <-answered:
	case <-pause.C:
	case <-b.ctx.Done():
	case <-ctx.Done():
		return false
	}
	return true
}

// answer ends the wait of Acquire.
func (b *Backend) answer(g *grant, err error) {
	if g.answered != nil {
		g.err = err
		close(g.answered)
		g.answered = nil
	}
}

// refuse ends a request that left nothing at the server, but for the gate behind which it may have been asked for: it is not over before that is
// open, or kept for others of this process.
func (b *Backend) refuse(g *grant, err error) {
	b.answer(g, err)
	if e := b.keys[g.req.Key]; g.behind != nil && !isClosed(g.behind) && e != nil && e.server != nil {
		b.disown(g)
		g.refused = true
		e.server.left = append(e.server.left, g)
		return
	}
	b.settle(g, false)
}

// leave notes that a session which was asked does not hold the lock.
func (b *Backend) leave(g *grant) {
	if h := g.holder; h != nil {
		if delete(h.grants, g); len(h.grants) == 0 {
			h.empty = time.Now()
		}
		g.holder = nil
	}
}

// await waits for the outcome of a request. When ctx ends, nobody wants it any more, unless somebody else has made it.
func (b *Backend) await(ctx context.Context, g *grant, mine bool) error {
	b.mu.Lock()
	answered := g.answered
	b.mu.Unlock()
	if answered == nil { // as a rule it is here already
		return g.err
	}
	select {
	case <-answered:
		return g.err
	case <-b.ctx.Done():
		return locker.ErrClosed
	case <-ctx.Done():
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if mine {
		b.abandon(g)
	}
	if g.sawHeld {
		return fmt.Errorf("%w while waiting: %w", ctx.Err(), &locker.HeldError{Key: g.req.Key})
	}
	return ctx.Err()
}

// abandon withdraws a request that was not answered. If it was granted already, its lease ends with its TTL.
func (b *Backend) abandon(g *grant) {
	switch g.state {
	case asking:
		g.abandoned = true
	case queued:
		b.unqueue(g)
	}
}

// lease is the lease of a grant.
func (b *Backend) lease(g *grant) locker.Lease {
	b.mu.Lock()
	defer b.mu.Unlock()
	lease := locker.Lease{
		Key: g.req.Key, ID: g.req.ID, Holder: g.req.Holder,
		Token: g.token, TTL: g.timer().ttl, Start: g.start.Mono, State: g,
	}
	if g.brief {
		lease.TTL = gateIdle
	}
	return lease
}

// again answers a request that was made before and holds its lock. It counts from now, so the server must too.
func (b *Backend) again(ctx context.Context, g *grant) (locker.Lease, error) {
	lease, err := b.Extend(ctx, b.lease(g))
	if errors.Is(err, locker.ErrLost) {
		return locker.Lease{}, b.fail("acquire", g.req.Key, errWithdrawn)
	}
	return lease, err
}
