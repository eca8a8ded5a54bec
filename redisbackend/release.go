package redisbackend

import (
	"context"
	"errors"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/script"
)

var errNotWithdrawn = backend.Unavailable(errors.New(
	"the server is out of memory, and cannot record the withdrawal of a request that may still arrive"))

// Release implements [locker.Locker].
func (b *Backend) Release(ctx context.Context, lease locker.Lease) error {
	b.hub.Remove(lease.ID)
	return b.core.release(ctx, lease, func(ctx context.Context, g *grant) error {
		withdrawal := g == nil
		kind := script.ReleasePlain
		if withdrawal {
			kind = script.Withdraw
		} else if g.inDoubt {
			kind = script.ReleaseLate
		}
		release := b.core.store.Release
		if withdrawal || g.shared { // a withdrawal may be that of a reader
			release = b.core.store.ReleaseShared
		}
		res, err := b.do(ctx, release(lease.Key, lease.ID, kind))
		switch {
		case res.Status == script.Full && b.inDoubt.Has(lease.ID):
			return errNotWithdrawn
		case res.Status == script.Lost:
			noteLoss(lease, res.Reply)
			return locker.ErrLost
		}
		return err
	})
}

// Release implements [locker.Locker].
func (r *Redlock) Release(ctx context.Context, lease locker.Lease) error {
	return r.core.release(ctx, lease, func(ctx context.Context, g *grant) error {
		if g == nil {
			return r.group.Withdraw(ctx, lease)
		}
		return g.claim.Release(ctx, lease)
	})
}

// release calls free, unless the lease was released before. The grant is nil for a withdrawal,
// which undoes an Acquire that has failed.
func (c *core) release(ctx context.Context, lease locker.Lease, free func(context.Context, *grant) error) error {
	return c.run(ctx, "release", lease.Key, func(ctx context.Context) error {
		if backend.IsWithdrawal(lease) {
			if !isValid(lease.Key) { // Acquire has refused it, so there is nothing to undo
				return nil
			}
			return free(ctx, nil)
		}
		g, err := c.grantOf(lease)
		if err != nil || g.released.Load() {
			return err
		}
		err = free(ctx, g)
		if err == nil {
			g.released.Store(true)
		}
		return err
	})
}
