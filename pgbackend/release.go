package pgbackend

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/pgbackend/internal/wire"
)

// releaseRetry is the pause before repeating a release that the server has failed.
const releaseRetry = 50 * time.Millisecond

// Release implements [locker.Locker].
func (b *Backend) Release(ctx context.Context, lease locker.Lease) error {
	return b.call(ctx, "release", lease.Key, func(ctx context.Context) error {
		if backend.IsWithdrawal(lease) {
			return b.withdraw(ctx, lease)
		}
		g, err := b.grantOf(lease)
		if err != nil {
			return err
		}
		return b.release(ctx, g)
	})
}

func (b *Backend) release(ctx context.Context, g *grant) error {
	b.mu.Lock()
	b.finished.Add(g.request.ID)
	if g.state.hasKey() {
		b.free(g)
	}
	b.mu.Unlock()
	if err := g.request.awaitEnd(ctx); err != nil {
		return cmp.Or(g.reservation.Err(), err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	result := g.result
	if errors.Is(result, errUnconfirmed) {
		g.result = locker.ErrLost // a caller that retries needs a final result
	}
	return result
}

// withdraw undoes a request, whatever state it is in.
func (b *Backend) withdraw(ctx context.Context, lease locker.Lease) error {
	b.mu.Lock()
	b.finished.Add(lease.ID)
	r := b.requests[lease.ID]
	if r == nil || r.Key != lease.Key {
		b.mu.Unlock()
		return nil
	}
	r.cancel() // an attempt in flight now undoes itself
	if r.grant != nil && r.grant.state.hasKey() {
		b.free(r.grant)
	}
	b.mu.Unlock()
	return r.awaitEnd(ctx)
}

// free sends a grant's release and sees it through in the background. It requires b.mu.
func (b *Backend) free(g *grant) {
	wasHeld := g.state.hasKey()
	if wasHeld {
		g.expiry.Stop()
		g.reservation.Unpin()
	}
	switch g.state {
	case stateHeld:
		g.setState(stateReleasing)
	case stateLost:
		g.setState(stateReleasingLost)
	default:
		g.setState(stateUndoing)
	}
	sql := g.reservation.SQL.Release(g.request.key, g.request.mode(), g.token)
	reply := g.reservation.Send(sql)
	b.gate.Go(func(ctx context.Context) {
		result := b.confirmRelease(ctx, g, wasHeld, sql, reply)
		b.mu.Lock()
		defer b.mu.Unlock()
		if ctx.Err() == nil {
			b.end(g, result)
		}
	})
}

// confirmRelease waits until the key is certainly free, and returns the result for Release.
//
// If the server fails the statement, it is repeated, because closing the session would revoke its
// other locks. That is the last resort, after one TTL.
func (b *Backend) confirmRelease(ctx context.Context, g *grant, wasHeld bool, sql string, reply *wire.Reply) error {
	began := time.Now()
	original := reply
	mustFindLock := wasHeld
	for {
		var freed bool
		err := reply.Scan(ctx, &freed)
		abortIfForeign(g.reservation, err)
		switch {
		case freed:
			return nil
		case err == nil && !mustFindLock:
			return nil
		case err == nil:
			g.reservation.Abort(errors.New("the session's locks were released by someone else"))
			return locker.ErrLost
		case g.reservation.Err() != nil, time.Since(began) > g.request.TTL:
			g.reservation.Abort(err)
			return b.awaitOrphan(ctx, g, original.Sent())
		}
		if !pace.Sleep(ctx, releaseRetry) {
			return ctx.Err()
		}
		mustFindLock = false // the statement that failed may have freed it
		reply = g.reservation.Send(sql)
	}
}

// awaitOrphan waits until the server has ended the grant's session, and infers whether the lock
// lasted until its release.
func (b *Backend) awaitOrphan(ctx context.Context, g *grant, releaseSent bool) error {
	if err := await(ctx, g.reservation.Gone()); err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case !releaseSent, g.reservation.Exited(): // the session ended before it ran the release
		return locker.ErrLost
	case g.remaining() <= 0:
		return errUnconfirmed
	}
	return nil
}
