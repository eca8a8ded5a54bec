package filebackend

import (
	"context"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// Release implements [locker.Locker].
func (b *Backend) Release(ctx context.Context, lease locker.Lease) error {
	return b.call(ctx, "release", lease.Key, func(ctx context.Context) error {
		if backend.IsWithdrawal(lease) {
			return b.withdraw(ctx, lease)
		}
		s, err := b.stateOf(lease)
		if err != nil || s.released.Load() {
			return err
		}
		if err := b.release(ctx, lease); err != nil {
			return err
		}
		s.released.Store(true)
		return nil
	})
}

// withdraw cleans up after an Acquire whose outcome is unknown.
func (b *Backend) withdraw(ctx context.Context, lease locker.Lease) error {
	b.finished.Add(lease.ID) // refuses the request if it is still on its way
	if err := b.release(ctx, lease); !needsRepair(err) {
		return err
	}
	return nil // retrying cannot help, and whatever the request left expires with its TTL
}

// release removes a request from the lock, whether it holds or waits.
func (b *Backend) release(ctx context.Context, lease locker.Lease) error {
	b.subs.remove(lease.ID) // first, so that the release is not reported as a loss
	return b.dir.update(ctx, lease.Key, func(t *txn) error {
		held := t.free(func(g grant) bool { return g.ID == lease.ID })
		if !held && !t.dequeue(lease.ID) && !b.finished.Has(lease.ID) {
			return locker.ErrLost
		}
		t.onCommit = func() {
			b.finished.Add(lease.ID)
			b.granted.forget(lease.Key, lease.ID)
		}
		return nil
	})
}
