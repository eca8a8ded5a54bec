package pgbackend

import (
	"context"
	"time"

	"github.com/locker/locker/pgbackend/internal/pool"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/wire"
)

// Requests wait in short rounds. A waiting statement holds a snapshot, which blocks CREATE INDEX
// CONCURRENTLY, and a dead waiter leaves the queue at the end of its round.
const (
	maxWait        = 375 * time.Millisecond // for each of the two locks in a round
	minWait        = 20 * time.Millisecond  // the same when many requests take turns
	roundTimeout   = 2*maxWait + 500*time.Millisecond
	cancelInterval = 10 * time.Millisecond
)

// wait queues on the server for one round. It returns ErrHeld if the key is still busy.
//
// Normally the waiting statement also takes the key and issues the token, so a handoff costs one
// round trip, and the waiter's session becomes a holder.
func (b *Backend) wait(ctx context.Context, r *request) error {
	if r.leftQueue != nil {
		if err := await(ctx, r.leftQueue); err != nil {
			return err
		}
	}
	slot, queued, err := b.pool.ReserveWaiter(ctx, r.need())
	if wire.Code(err) == wire.TooManyConnections { // poll on a session that is already open
		if err := awaitFor(ctx, nil, maxWait); err != nil {
			return err
		}
		return b.try(ctx, r, false)
	}
	if err != nil {
		return err
	}
	wait := slot.WaitPrefix(r.key, max(minWait, maxWait/time.Duration(1+queued)))
	if !slot.Promotable {
		return b.waitThenTry(ctx, r, slot, wait)
	}
	b.mu.Lock()
	a, err := b.send(ctx, r, slot, wait, true)
	b.mu.Unlock()
	if err != nil {
		return err
	}
	b.awaitRound(ctx, slot, a.reply)
	return b.receive(ctx, a)
}

// waitThenTry is a round for a pool that cannot spare another holder. The waiter's session keeps
// only the queue lock, which holds others off while a shared session takes the key.
func (b *Backend) waitThenTry(ctx context.Context, r *request, slot *pool.Slot, wait string) error {
	reply := slot.Send(wait + slot.SQL.KeepQueue(r.key))
	b.awaitRound(ctx, slot, reply)
	var first bool
	err := reply.Scan(b.gate.Context(), &first)
	abortIfForeign(slot, err)
	if err == nil && !first {
		slot.Free()
		return r.held()
	}
	defer b.leaveQueue(r, slot)
	if err != nil {
		return err
	}
	return b.try(ctx, r, true)
}

// leaveQueue frees the queue lock and the waiter's slot in the background.
func (b *Backend) leaveQueue(r *request, slot *pool.Slot) {
	left := make(chan struct{})
	b.mu.Lock()
	r.leftQueue = left
	b.mu.Unlock()
	b.gate.Go(func(ctx context.Context) {
		if err := slot.Send(slot.SQL.Unlock(r.key.Queue)).Wait(ctx); err != nil {
			slot.Abort(err)
			_ = awaitFor(ctx, slot.Gone(), roundTimeout) // by then its idle timeout has ended it
		}
		slot.Free()
		b.mu.Lock()
		defer b.mu.Unlock()
		close(left)
		b.forget(r)
	})
}

// awaitRound waits for the reply to a waiting statement, and cancels the statement if ctx ends.
func (b *Backend) awaitRound(ctx context.Context, slot *pool.Slot, reply *wire.Reply) {
	overdue := time.AfterFunc(roundTimeout, func() {
		if !isClosed(reply.Done()) {
			slot.Abort(session.ErrNoReply)
		}
	})
	defer overdue.Stop()
	if await(ctx, reply.Done()) == nil {
		return
	}
	// A cancellation that arrives before the statement has no effect, so it is repeated. One that
	// arrives late can fail a later statement, and every statement is then retried.
	ctx, cancel := context.WithTimeout(b.gate.Context(), roundTimeout)
	defer cancel()
	for !isClosed(reply.Done()) && ctx.Err() == nil {
		pause := cancelInterval
		if _, err := b.pool.Query(ctx, query.CancelWait(slot.ServerPID)); err != nil {
			pause = roundTimeout // let the round run out
		}
		_ = awaitFor(ctx, reply.Done(), pause) // the loop checks both
	}
}
