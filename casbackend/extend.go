package casbackend

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
)

var errForeign = errors.New("the lease was granted by another backend")

// Extend implements [locker.Locker].
func (b *Backend) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	err := b.call(ctx, "extend", lease.Key, func(ctx context.Context) error {
		return b.overwrite(ctx, lease, func(ctx context.Context, old Version) error {
			return b.grant(ctx, &lease, old)
		})
	})
	return lease, err
}

// lastWrite is the State of a lease.
type lastWrite struct {
	version Version
	expires time.Time // by the local clock, and no later than at the store
}

// overwrite calls write with the version of the lease's record, or returns ErrLost if the lease no
// longer holds the key. It reads the record only if the lease may have changed or expired.
func (b *Backend) overwrite(ctx context.Context, lease locker.Lease, write func(context.Context, Version) error) error {
	last, ok := lease.State.(lastWrite)
	if !ok {
		return errForeign
	}
	if time.Now().Before(last.expires) {
		// Give up on a dead connection while there is still time to try another.
		timeout := min(max(lease.TTL/3, slowReply), attemptTimeout)
		err := within(ctx, timeout, func(ctx context.Context) error { return write(ctx, last.version) })
		if !errors.Is(err, ErrConflict) {
			return err
		}
	}
	return b.update(ctx, lease.Key, func(ctx context.Context, e Entry) error {
		switch {
		case e.ID != lease.ID || e.Token != lease.Token: // taken over, broken or deleted
		case e.held():
			return write(ctx, e.Version)
		case e.TTL == 0:
			b.released.Add(lease.ID) // a concurrent Release wrote this, and may not have returned yet
		}
		return locker.ErrLost
	})
}
