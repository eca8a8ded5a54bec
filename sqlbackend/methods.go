package sqlbackend

import (
	"context"

	"github.com/locker/locker"
)

// In the following calls, casbackend replaces the pool's error when one of its time limits passes.

// Acquire implements [locker.Locker].
func (b *Backend) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	lease, err := b.Backend.Acquire(ctx, req)
	return lease, b.store.pool.Blame(err)
}

// Extend implements [locker.Locker].
func (b *Backend) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	lease, err := b.Backend.Extend(ctx, lease)
	return lease, b.store.pool.Blame(err)
}

// ExtendBatch implements [locker.BatchExtender].
func (b *Backend) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	results := b.Backend.ExtendBatch(ctx, leases)
	for i := range results {
		results[i].Err = b.store.pool.Blame(results[i].Err)
	}
	return results
}

// Release implements [locker.Locker].
func (b *Backend) Release(ctx context.Context, lease locker.Lease) error {
	return b.store.pool.Blame(b.Backend.Release(ctx, lease))
}

// Transfer implements [locker.Transferer].
func (b *Backend) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (locker.Lease, error) {
	lease, err := b.Backend.Transfer(ctx, from, to)
	return lease, b.store.pool.Blame(err)
}

// Inspect implements [locker.Inspector]. The number of waiters is unknown.
func (b *Backend) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	holding, err := b.Backend.Inspect(ctx, key)
	return holding, b.store.pool.Blame(err)
}

// Break implements [locker.Breaker]. The holder notices at its next renewal.
func (b *Backend) Break(ctx context.Context, held locker.Holding) error {
	return b.store.pool.Blame(b.Backend.Break(ctx, held))
}
