package redisbackend

import (
	"cmp"
	"context"
	"fmt"

	"github.com/locker/locker"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/topology"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// The most leases that ExtendBatch accepts. Redlock takes a goroutine for each.
const batchLimit, redlockBatchLimit = 512, 128

// Extend implements [locker.Locker].
func (b *Backend) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	var result locker.ExtendResult
	err := topology.Outlast(ctx, b.router, func() error {
		result = b.ExtendBatch(ctx, []locker.Lease{lease})[0]
		return result.Err
	})
	return result.Lease, err
}

// ExtendBatch implements [locker.BatchExtender]. It takes one round trip, and leaves retries to the caller.
func (b *Backend) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	results, calls := make([]locker.ExtendResult, len(leases)), make([]script.Call, 0, len(leases))
	for i, lease := range leases {
		switch g, err := b.core.renewable(ctx, lease); {
		case err != nil:
			results[i].Err = err
		case g.shared:
			calls = append(calls, b.core.store.ExtendShared(lease))
		default:
			calls = append(calls, b.core.store.Extend(lease))
		}
	}
	if len(calls) == 0 {
		return results
	}
	replies := b.router.Do(ctx, calls...) // one for each lease that has no error yet
	for i, lease := range leases {
		if results[i].Err != nil {
			continue
		}
		switch res := replies[0]; {
		case res.Err != nil:
			results[i].Err = b.core.wrap(ctx, "extend", lease.Key, res.Err)
		case res.Status != script.OK:
			b.hub.Remove(lease.ID)
			noteLoss(lease, res.Reply)
			results[i].Err = locker.ErrLost
		default:
			lease.Start = res.Sent
			results[i].Lease = lease
		}
		replies = replies[1:]
	}
	return results
}

// BatchLimit implements [locker.BatchExtender].
func (b *Backend) BatchLimit(l locker.Locker) int {
	if l != b {
		return 0
	}
	return batchLimit
}

// Shard implements [locker.Sharder]. It returns the address of the lock's primary.
func (b *Backend) Shard(lease locker.Lease) string {
	return b.router.Owner(b.core.store.StateKey(lease.Key))
}

// Extend implements [locker.Locker]. Once a majority has renewed the lock, Extend restores it on
// the servers that lack it.
func (r *Redlock) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	g, err := r.core.renewable(ctx, lease)
	if err != nil {
		return locker.Lease{}, err
	}
	lease.Start, err = g.claim.Extend(ctx, lease)
	if err != nil {
		return locker.Lease{}, r.core.wrap(ctx, "extend", lease.Key, err)
	}
	return lease, nil
}

// ExtendBatch implements [locker.BatchExtender]. The renewals share round trips.
func (r *Redlock) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	results := make([]locker.ExtendResult, len(leases))
	transport.Each(leases, func(i int, lease locker.Lease) { results[i].Lease, results[i].Err = r.Extend(ctx, lease) })
	return results
}

// BatchLimit implements [locker.BatchExtender].
func (r *Redlock) BatchLimit(l locker.Locker) int {
	if l != r {
		return 0
	}
	return redlockBatchLimit
}

// renewable returns a lease's grant, or the reason why its renewal must not be sent.
func (c *core) renewable(ctx context.Context, lease locker.Lease) (*grant, error) {
	g, err := c.grantOf(lease)
	validTTL := locker.MinTTL <= lease.TTL && lease.TTL <= locker.MaxTTL
	if err == nil && !validTTL {
		err = fmt.Errorf("TTL %v is not between %v and %v", lease.TTL, locker.MinTTL, locker.MaxTTL)
	}
	return g, c.wrap(ctx, "extend", lease.Key, cmp.Or(ctx.Err(), c.gate.Context().Err(), err))
}
