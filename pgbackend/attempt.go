package pgbackend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/pgbackend/internal/pool"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/wire"
)

const (
	// localWait is how long a request waits for a holder in this process before it queues on the
	// server. If the holder releases by then, the release and the next attempt share a round trip.
	localWait = 10 * time.Millisecond
	// probeInterval spaces out attempts while the sequence is locked. Each delays heartbeats.
	probeInterval = 50 * time.Millisecond
)

// tryFirst makes a request's first attempt, which yields to waiters on the server.
func (b *Backend) tryFirst(ctx context.Context, r *request) error { return b.try(ctx, r, false) }

// try makes one attempt on a shared session, without waiting on the server.
//
// The server would grant a session the same advisory lock twice. So try sends nothing while
// another grant of this Backend may hold the key, unless that grant's release is already sent.
func (b *Backend) try(ctx context.Context, r *request, queued bool) error {
	for {
		prefer, err := b.awaitRivals(ctx, r)
		if err != nil {
			return err
		}
		slot, err := b.pool.Reserve(ctx, r.need(), prefer)
		if err != nil {
			return err
		}
		b.mu.Lock()
		if b.rival(r.key) != nil { // one appeared while the session was being chosen
			b.mu.Unlock()
			slot.Free()
			continue
		}
		a, err := b.send(ctx, r, slot, "", queued)
		b.mu.Unlock()
		if err != nil {
			return err
		}
		return b.receive(ctx, a)
	}
}

// awaitRivals waits until no other grant of this Backend is in the way, or returns ErrHeld. It
// returns the session on which the key is being released, if any.
func (b *Backend) awaitRivals(ctx context.Context, r *request) (releasing *pool.Session, err error) {
	for patient := !r.NoWait; err == nil; {
		b.mu.Lock()
		rival := b.rival(r.key)
		if rival == nil {
			for _, g := range b.grants[r.key.Lock] {
				if g.state == stateReleasing {
					releasing = g.slot.Session
				}
			}
			b.mu.Unlock()
			return releasing, nil
		}
		held, changed := rival.state == stateHeld, rival.changes()
		if held {
			r.err = r.held()
		}
		b.mu.Unlock()
		switch {
		case !held:
			err = await(ctx, changed)
		case patient:
			patient, err = false, awaitFor(ctx, changed, localWait)
		default:
			err = r.held()
		}
	}
	return nil, err
}

// rival returns a grant that may hold the key on a shared session. It requires b.mu.
func (b *Backend) rival(key query.Key) *grant {
	for _, g := range b.grants[key.Lock] {
		b.expireIfDue(g) // its timer may be late
		if g.state == stateTrying || g.state == stateHeld || g.state == stateUncertain {
			return g
		}
	}
	return nil
}

// attempt is an acquire statement in flight.
type attempt struct {
	*grant
	reply    *wire.Reply
	above    int64  // the token must be higher than this
	waits    bool   // the statement starts with a wait
	previous *grant // the grant whose release precedes it on the same session
}

// send sends an acquire statement, which takes over the slot. It requires b.mu.
func (b *Backend) send(ctx context.Context, r *request, slot *pool.Slot, wait string, queued bool) (attempt, error) {
	if err := b.admit(ctx, r); err != nil {
		slot.Free()
		return attempt{}, err
	}
	g := &grant{backend: b, request: r, slot: slot, start: b.clock.Now(), ended: make(chan struct{})}
	a := attempt{grant: g, above: b.tokens.Highest(), waits: wait != ""}
	if a.waits {
		g.state = stateWaiting
	}
	for _, other := range b.grants[r.key.Lock] {
		if other.slot.Session == slot.Session {
			a.previous = other
		}
	}
	r.grant = g
	b.grants[r.key.Lock] = append(b.grants[r.key.Lock], g)
	a.reply = slot.SendAcquire(wait, query.Attempt{Key: r.key, Queued: queued, Above: a.above})
	return a, nil
}

// admit refuses an attempt that would harm the server or other locks. It requires b.mu.
func (b *Backend) admit(ctx context.Context, r *request) error {
	if len(b.grants) >= b.opts.MaxLocks && b.grants[r.key.Lock] == nil {
		return fmt.Errorf("reached the limit of %d locks, which protects the server's lock table: "+
			"raise max_locks_per_transaction on the server, or max_locks", b.opts.MaxLocks)
	}
	if b.blocked != nil {
		if time.Now().Before(b.nextProbe) {
			return b.blocked
		}
		b.nextProbe = time.Now().Add(probeInterval)
	}
	return ctx.Err()
}

// receive waits for an attempt's reply, even if ctx ends. It then starts the lease, or undoes
// whatever the attempt may have taken.
func (b *Backend) receive(ctx context.Context, a attempt) error {
	token, granted, start, err := b.read(a)

	b.mu.Lock()
	defer b.mu.Unlock()
	b.blocked = nil
	if wire.Code(err) == wire.LockNotAvailable {
		b.blocked, b.nextProbe = err, time.Now().Add(probeInterval)
	}
	if err == nil && !granted {
		b.end(a.grant, nil)
		if token == noToken || token > a.above {
			return a.request.held()
		}
		a.slot.RefreshTokens()
		return errTokenSource
	}
	if granted {
		a.token, a.start = token, start
	}
	if err = cmp.Or(err, a.slot.Err(), ctx.Err()); err != nil {
		b.free(a.grant)
		return err
	}
	b.hold(a.grant)
	return nil
}

// noToken stands for NULL: the key was busy.
const noToken = -1

// read returns an attempt's result and the start of its lease.
func (b *Backend) read(a attempt) (token int64, granted bool, start clock.Reading, err error) {
	ctx := b.gate.Context()
	token, start = noToken, a.start
	err = a.reply.Scan(ctx, &token, &granted)
	abortIfForeign(a.slot, err)
	if a.previous != nil {
		// If that release failed, the session holds the key twice until it has been repeated.
		select {
		case <-a.previous.ended:
		case <-a.slot.Done():
		case <-ctx.Done():
		}
	}
	if err == nil && granted && a.waits && time.Since(start.Mono) > a.request.TTL/10 {
		// The lease counts from before the wait, which has used up much of it.
		start, err = heartbeat(ctx, a.slot, time.Now())
	}
	return token, granted, start, err
}

// abortIfForeign gives up a session if a reply shows that the connection no longer leads to it.
func abortIfForeign(slot *pool.Slot, err error) {
	if wire.Code(err) == wire.UnknownStatement || errors.Is(err, wire.ErrUnexpectedReply) {
		slot.Abort(err)
	}
}
