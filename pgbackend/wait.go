package pgbackend

import (
	"context"
	"time"

	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/pgbackend/internal/pool"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/wire"
)

// Requests wait in short rounds. A waiting statement holds a snapshot, which blocks CREATE INDEX
// CONCURRENTLY, and a dead waiter leaves the queue at the end of its round.
const (
	maxWait        = 375 * time.Millisecond  // for the queue lock, and again for the key's lock
	minWait        = 20 * time.Millisecond   // the same when many requests need a session
	replyMargin    = 500 * time.Millisecond  // for the network, and a busy server
	roundTimeout   = 2*maxWait + replyMargin // then the session is presumed dead
	cancelInterval = 10 * time.Millisecond   // between tries to cancel an abandoned round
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
	untilLastTry, cancel := beforeLastTry(ctx)
	defer cancel()
	queuing, leave := context.WithCancel(untilLastTry)
	finishTrying := b.tryWhileQueued(ctx, queuing, leave, r)
	reservation, queued, err := b.pool.ReserveWaiter(queuing, r.need())
	b.noteCause(queuing, r, err) // a try in flight may outlast the caller

	if tryErr := finishTrying(); !keepsWaiting(tryErr) { // a try has got the key, or has failed
		if err == nil {
			reservation.Free()
		}
		return tryErr
	}
	serverFull := pgerr.Code(err) == wire.TooManyConnections
	if serverFull {
		pace.Sleep(untilLastTry, maxWait)
	}
	lastTryIsDue := err != nil && untilLastTry.Err() != nil
	if serverFull || lastTryIsDue { // poll on a session that is already open
		if err := ctx.Err(); err != nil {
			return err
		}
		return b.try(ctx, r, false)
	}
	if err != nil {
		return err
	}
	wait := reservation.WaitPrefix(r.key, r.mode(), waitLimit(queued))
	if !reservation.Promotable || r.Shared {
		return b.waitThenTry(ctx, r, reservation, wait)
	}
	b.mu.Lock()
	a, err := b.send(ctx, r, reservation, wait, true)
	b.mu.Unlock()
	if err != nil {
		return err
	}
	again := func(wait string) *wire.Reply { return a.transmit(wait, true) }
	a.reply = b.awaitRounds(ctx, r, reservation, a.reply, again)
	return b.receive(ctx, a)
}

// waitLimit returns how long a round waits for each lock. It divides maxWait among this request and
// those that are queued for a waiter's session, so that each soon gets one.
func waitLimit(queued int) time.Duration {
	share := maxWait / time.Duration(1+queued)
	return max(share, minWait)
}

// lastTryLead is how long before its deadline a request stops waiting for a waiter's session, and
// tries the key once more.
const lastTryLead = 75 * time.Millisecond

// beforeLastTry returns a context that ends when the last try of ctx is due, unless that has passed.
func beforeLastTry(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) > lastTryLead {
		return context.WithDeadline(ctx, deadline.Add(-lastTryLead))
	}
	return ctx, func() {}
}

// waitThenTry is a round for readers, or for a pool that cannot spare another holder. The waiter's
// session keeps its position, which holds others off while a shared session takes the key.
func (b *Backend) waitThenTry(ctx context.Context, r *request, reservation *pool.Reservation, wait string) error {
	left := make(chan struct{})
	b.mu.Lock()
	err := ctx.Err() // checked under b.mu, so that a call that has returned sends nothing more
	if err == nil {
		r.leftQueue = left
	}
	b.mu.Unlock()
	if err != nil {
		reservation.Free()
		return err
	}
	send := func(wait string) *wire.Reply {
		return reservation.Send(wait + reservation.SQL.KeepQueue(r.key, r.mode()))
	}
	reply := b.awaitRounds(ctx, r, reservation, send(wait), send)
	rows, err := reply.Rows(b.gate.Context())
	first, known := flag(rows, query.RowGranted)
	if err == nil && !known {
		err = wire.ErrUnexpectedReply
	}
	abortIfForeign(reservation, err)
	mayHold := first || err != nil
	// The session leaves the queue only after tryAfterRound, so that nobody can get in between.
	defer b.gate.Go(func(ctx context.Context) { b.leaveQueue(ctx, r, reservation, mayHold, left) })
	if err != nil {
		return err
	}
	open, _ := flag(rows, query.RowOpen)
	result := roundMissed
	switch {
	case first:
		result = roundFirst
	case open:
		result = roundUnsure
	}
	b.endRound(r, result)
	return b.tryAfterRound(ctx, r, result)
}

// leaveQueue frees the locks that the session may have kept, and then the waiter's reservation.
func (b *Backend) leaveQueue(
	ctx context.Context, r *request, reservation *pool.Reservation, mayHold bool, left chan struct{},
) {
	if mayHold {
		if err := reservation.Send(reservation.SQL.LeaveQueue(r.key, r.mode())).Wait(ctx); err != nil {
			reservation.Abort(err)
			_ = awaitFor(ctx, reservation.Gone(), roundTimeout) // by then its idle timeout has ended it
		}
	}
	reservation.Free()
	b.mu.Lock()
	defer b.mu.Unlock()
	close(left)
	b.forget(r)
}

// awaitRound waits for the reply to a waiting statement, and cancels the statement if ctx ends.
func (b *Backend) awaitRound(ctx context.Context, reservation *pool.Reservation, reply *wire.Reply) {
	overdue := time.AfterFunc(roundTimeout, func() {
		if !reply.Complete() {
			reservation.Abort(session.ErrNoReply)
		}
	})
	defer overdue.Stop()
	if await(ctx, reply.Done()) == nil {
		return
	}
	// A cancellation that arrives before the statement has no effect, so it is repeated. One that
	// arrives late can fail a later statement. An attempt or a release is then repeated, and a call
	// on a record returns ErrUnavailable.
	ctx, cancel := context.WithTimeout(b.gate.Context(), roundTimeout)
	defer cancel()
	for !reply.Complete() && ctx.Err() == nil {
		pause := cancelInterval
		if _, err := b.pool.Query(ctx, query.CancelWait(reservation.ServerPID)); err != nil {
			pause = roundTimeout // let the round run out
		}
		_ = awaitFor(ctx, reply.Done(), pause) // the loop checks both
	}
}
