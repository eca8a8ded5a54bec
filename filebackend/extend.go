package filebackend

import (
	"context"
	"errors"
	"fmt"

	"github.com/locker/locker"
)

// Extend implements [locker.Locker].
func (b *Backend) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	err := b.call(ctx, "extend", lease.Key, func(ctx context.Context) error {
		if _, err := b.stateOf(lease); err != nil {
			return err
		}
		if lease.TTL < locker.MinTTL || lease.TTL > locker.MaxTTL {
			return fmt.Errorf("TTL %v is not between %v and %v", lease.TTL, locker.MinTTL, locker.MaxTTL)
		}
		return b.dir.update(ctx, lease.Key, func(t *txn) error {
			if !t.heldBy(lease.ID) {
				return locker.ErrLost
			}
			lease.Start = t.renew(lease.ID, lease.TTL)
			t.onCommit = func() { b.granted.keep(lease.Key, lease.ID, t.now+lease.TTL) }
			return nil
		})
	})
	if errors.Is(err, locker.ErrLost) {
		b.subs.remove(lease.ID)
	}
	if err != nil {
		return locker.Lease{}, err
	}
	return lease, nil
}
