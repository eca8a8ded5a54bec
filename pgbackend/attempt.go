package pgbackend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker/internal/backend/pgerr"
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
func (b *Backend) tryFirst(ctx context.Context, r *request) error {
	if !r.NoWait {
		if err := b.awaitUnrenewedWriter(ctx, r); err != nil {
			return err
		}
	}
	return b.try(ctx, r, false)
}

// awaitUnrenewedWriter waits until an exclusive NoExtend lease of this Backend gives up the key.
//
// A Client queues its callers behind a lock that it renews, but passes them on behind such a lease,
// because it might miss a revocation. The Backend sees the lease end, so they need none of the few
// waiters' sessions. Behind readers a writer does need one, to stop the readers of other processes.
func (b *Backend) awaitUnrenewedWriter(ctx context.Context, r *request) error {
	b.mu.Lock()
	rival := b.rival(r)
	held := rival != nil && rival.state.hasKey()
	byUnrenewedWriter := held && rival.request.NoExtend && !rival.request.Shared
	if !byUnrenewedWriter {
		b.mu.Unlock()
		return nil
	}
	r.err = r.held()
	changed := rival.changes()
	rival.waiters++
	b.mu.Unlock()

	err := await(ctx, changed)
	b.mu.Lock()
	defer b.mu.Unlock()
	rival.waiters--
	return err
}

// try makes one attempt on a shared session, without waiting on the server. A shared session holds
// many locks, of readers or writers. If queued is true, the request has waited in the queue, and does
// not yield to other waiters.
//
// The server would grant a session the same advisory lock twice, in either mode. So try sends
// nothing while a conflicting grant of this Backend may hold the key, unless its release is sent.
func (b *Backend) try(ctx context.Context, r *request, queued bool) error {
	for {
		prefer, err := b.awaitRivals(ctx, r)
		if err != nil {
			return err
		}
		reservation, err := b.pool.Reserve(ctx, r.need(), prefer)
		if err != nil {
			return err
		}
		b.mu.Lock()
		if b.rival(r) != nil { // one appeared while the session was being chosen
			b.mu.Unlock()
			reservation.Free()
			continue
		}
		a, err := b.send(ctx, r, reservation, "", queued)
		b.mu.Unlock()
		if err != nil {
			return err
		}
		return b.receive(ctx, a)
	}
}

// awaitRivals waits until no other grant of this Backend is in the way, or returns ErrHeld. It
// returns the session on which the key is being released, if any.
func (b *Backend) awaitRivals(ctx context.Context, r *request) (releasing *pool.Member, err error) {
	mayWaitForHolder := !r.NoWait
	for {
		b.mu.Lock()
		rival := b.rival(r)
		if rival == nil {
			releasing = b.releasingSession(r.key)
			b.mu.Unlock()
			return releasing, nil
		}
		held := rival.state.hasKey()
		changed := rival.changes()
		if held {
			r.err = r.held()
		}
		b.mu.Unlock()

		switch {
		case !held: // its attempt may yet fail, so it is no evidence for ErrHeld
			err = await(ctx, changed)
		case mayWaitForHolder:
			mayWaitForHolder = false
			err = awaitFor(ctx, changed, localWait)
		default:
			err = r.held()
		}
		if err != nil {
			return nil, err
		}
	}
}

// releasingSession returns the session of the key's newest grant whose release is in flight, or nil.
// It requires b.mu.
func (b *Backend) releasingSession(key query.Key) *pool.Member {
	var newest *pool.Member
	for _, g := range b.grants[key.Lock] {
		if g.state.releaseInFlight() {
			newest = g.reservation.Member
		}
	}
	return newest
}

// rival returns a grant that conflicts with r and may hold the key on a shared session. It requires
// b.mu.
func (b *Backend) rival(r *request) *grant {
	for _, g := range b.grants[r.key.Lock] {
		if !r.conflicts(g) {
			continue
		}
		b.expireIfDue(g) // its timer may be late
		if g.state == stateTrying || g.state.hasKey() {
			return g
		}
	}
	return nil
}

// conflicts reports whether r and g exclude each other, which all but two readers do.
func (r *request) conflicts(g *grant) bool { return !r.Shared || !g.request.Shared }

// attempt is an acquire statement in flight. Its grant is trying or waiting; see [state].
type attempt struct {
	*grant
	reply    *wire.Reply
	waits    bool   // the statement starts with a wait
	above    int64  // the token must be higher than this
	previous *grant // the grant whose release precedes it on the same session
}

// send sends an acquire statement, which takes over the reservation. If wait is not empty, it is
// the SQL with which the statement first waits for the key. Send requires b.mu.
func (b *Backend) send(
	ctx context.Context, r *request, reservation *pool.Reservation, wait string, queued bool,
) (attempt, error) {
	if err := b.admit(ctx, r); err != nil {
		reservation.Free()
		return attempt{}, err
	}
	g := &grant{
		backend: b, request: r, reservation: reservation,
		state: stateTrying, start: b.clock.Now(), ended: make(chan struct{}),
	}
	a := attempt{grant: g, waits: wait != "", above: b.tokens.Highest()}
	if a.waits {
		g.state = stateWaiting
	}
	for _, other := range b.grants[r.key.Lock] {
		if other.reservation.Member == reservation.Member && r.conflicts(other) {
			a.previous = other
		}
	}
	g.joined = r.Shared && b.grants[r.key.Lock] != nil
	if g.joined {
		b.joined++
	}
	r.grant = g
	b.grants[r.key.Lock] = append(b.grants[r.key.Lock], g)
	a.reply = a.transmit(wait, queued)
	return a, nil
}

func (a attempt) transmit(wait string, queued bool) *wire.Reply {
	r := a.request
	return a.reservation.SendAcquire(wait, query.Attempt{Key: r.key, Mode: r.mode(), Queued: queued, Above: a.above})
}

// lockCount returns what counts toward Options.MaxLocks. A further reader of a key adds only its token
// marker to the server's lock table. It requires b.mu.
func (b *Backend) lockCount() int { return len(b.grants) + b.joined/entriesPerLock }

// admit refuses an attempt that would harm the server or other locks. It requires b.mu.
func (b *Backend) admit(ctx context.Context, r *request) error {
	addsEntries := r.Shared || b.grants[r.key.Lock] == nil // a writer can only replace a key's holder
	if addsEntries && b.lockCount() >= b.opts.MaxLocks {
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
	if pgerr.Code(err) == wire.LockNotAvailable {
		b.blocked = err
		b.nextProbe = time.Now().Add(probeInterval)
	}
	a.token = max(token, 0) // query.Busy is not a token
	a.start = start

	// The session is checked under b.mu, so if it ends later, sessionEnded finds the lease.
	sessionErr := a.reservation.Err()
	switch a.outcome(token, granted, err, sessionErr) {
	case outcomeBusy:
		b.end(a.grant, nil)
		return a.request.held()
	case outcomeBadToken:
		b.end(a.grant, nil)
		a.reservation.RefreshTokens()
		return errTokenSource
	case outcomeFailed:
		b.end(a.grant, nil)
		return err
	case outcomeInDoubt:
		b.free(a.grant)
		return cmp.Or(err, sessionErr)
	}
	if err := ctx.Err(); err != nil { // the caller has left, or has withdrawn the request
		b.free(a.grant)
		return err
	}
	b.hold(a.grant)
	return nil
}

// outcome is what an attempt has done on the server.
type outcome uint8

const (
	outcomeGranted  outcome = iota // the session holds the key, and its idle timeout covers the TTL
	outcomeBusy                    // another session holds the key, or waits for it
	outcomeBadToken                // the key was free, but the sequence was created, dropped, replaced or set back
	outcomeFailed                  // the statement failed before it could take a session lock
	outcomeInDoubt                 // the session may hold the key, but that is no lease
)

// outcome names the result of an attempt, from its reply and the state of its session.
func (a attempt) outcome(token int64, granted bool, replyErr, sessionErr error) outcome {
	denied := replyErr == nil && !granted
	mayHaveLocked := token > a.above // the statement takes no session lock with any other token
	switch {
	case denied && token == query.Busy, denied && mayHaveLocked:
		return outcomeBusy
	case denied:
		return outcomeBadToken
	case sessionErr != nil: // rows may be missing, and the server frees the key at any moment
		return outcomeInDoubt
	case !mayHaveLocked:
		return outcomeFailed
	case replyErr != nil: // a rollback keeps the lock, but undoes the idle timeout
		return outcomeInDoubt
	}
	return outcomeGranted
}

// read returns an attempt's result and the start of its lease.
func (b *Backend) read(a attempt) (token int64, granted bool, start clock.Reading, err error) {
	ctx := b.gate.Context()
	start = a.start
	token, granted, err = scanAttempt(ctx, a.reply)
	abortIfForeign(a.reservation, err)
	if a.previous != nil {
		// If that release failed, the session holds the key twice until it has been repeated. That
		// admits no second holder, but the key would have two tokens' markers, and would stay locked
		// after the new lease's Release had returned.
		select {
		case <-a.previous.ended:
		case <-a.reservation.Done():
		case <-ctx.Done():
		}
	}
	// The lease counts from before the wait. If that has used up much of it, it starts again.
	waitedLong := a.waits && time.Since(start.Mono) > a.request.TTL/10
	succeeded := err == nil && granted
	if succeeded && waitedLong {
		start, err = heartbeat(ctx, a.reservation, time.Now())
	}
	return token, granted, start, err
}

// scanAttempt waits for the reply to [query.Statements.Acquire]. The token can precede an error.
func scanAttempt(ctx context.Context, reply *wire.Reply) (token int64, granted bool, err error) {
	rows, err := reply.Rows(ctx)
	tokenErr, grantedErr := wire.ErrUnexpectedReply, wire.ErrUnexpectedReply
	for _, row := range rows {
		switch {
		case len(row) != 2: // from the wait
		case row[0] == query.RowToken:
			tokenErr = row[1:].Scan(&token)
		case row[0] == query.RowGranted:
			grantedErr = row[1:].Scan(&granted)
		}
	}
	return token, granted, cmp.Or(err, tokenErr, grantedErr)
}

// abortIfForeign gives up a session if a reply shows that the connection no longer leads to it.
func abortIfForeign(reservation *pool.Reservation, err error) {
	if pgerr.Code(err) == wire.UnknownStatement || errors.Is(err, wire.ErrUnexpectedReply) {
		reservation.Abort(err)
	}
}
