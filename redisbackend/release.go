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
		kind := script.ReleasePlain
		if g == nil {
			kind = script.Withdraw
		} else if g.stray {
			kind = script.ReleaseLate
		}
		release := b.core.store.Release
		if g == nil || g.shared { // a withdrawal does not say what it is for
			release = b.core.store.ReleaseShared
		}
		res, err := b.do(ctx, release(lease.Key, lease.ID, kind))
		switch {
		case res.Status == script.Full && b.strays.Has(lease.ID):
			return errNotWithdrawn
		case res.Status == script.Lost:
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

// release calls free, unless the lease was released before. The grant is nil for a clean-up.
func (c *core) release(ctx context.Context, lease locker.Lease, free func(context.Context, *grant) error) error {
	return c.run(ctx, "release", lease.Key, func(ctx context.Context) error {
		if lease.Token == 0 && lease.State == nil {
			if !isValid(lease.Key) { // Acquire has refused it, so there is nothing to undo
				return nil
			}
			return free(ctx, nil)
		}
		g, err := c.grantOf(lease)
		if err != nil || g.released.Load() {
			return err
		}
		if err = free(ctx, g); err == nil {
			g.released.Store(true)
		}
		return err
	})
}
