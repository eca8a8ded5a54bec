package redisbackend

import (
	"context"

	"github.com/locker/locker"
	"github.com/locker/locker/redisbackend/internal/script"
)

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
		res, err := b.router.Do(ctx, b.core.store.Release(lease.Key, lease.ID, kind))
		if err == nil && res.Status != script.OK {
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
