package redisbackend

import (
	"context"
	"fmt"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/redisbackend/internal/script"
)

// Extend implements [locker.Locker].
func (b *Backend) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	return b.core.extend(ctx, lease, func(ctx context.Context, _ *grant) (time.Time, error) {
		res, err := b.router.Do(ctx, b.core.store.Extend(lease))
		if err == nil && res.Status != script.OK {
			b.hub.Remove(lease.ID)
			err = locker.ErrLost
		}
		return res.Sent, err
	})
}

// Extend implements [locker.Locker]. Once a majority has renewed the lock, Extend restores it on
// the servers that lack it.
func (r *Redlock) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	return r.core.extend(ctx, lease, func(ctx context.Context, g *grant) (time.Time, error) {
		return g.claim.Extend(ctx, lease)
	})
}

func (c *core) extend(
	ctx context.Context, lease locker.Lease, renew func(context.Context, *grant) (start time.Time, _ error),
) (locker.Lease, error) {
	err := c.run(ctx, "extend", lease.Key, func(ctx context.Context) error {
		g, err := c.grantOf(lease)
		if err != nil {
			return err
		}
		if lease.TTL < locker.MinTTL || lease.TTL > locker.MaxTTL {
			return fmt.Errorf("TTL %v is not between %v and %v", lease.TTL, locker.MinTTL, locker.MaxTTL)
		}
		lease.Start, err = renew(ctx, g)
		return err
	})
	if err != nil {
		return locker.Lease{}, err
	}
	return lease, nil
}
