package casbackend

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// Release implements [locker.Locker].
func (b *Backend) Release(ctx context.Context, lease locker.Lease) error {
	return b.call(ctx, "release", lease.Key, func(ctx context.Context) error {
		b.finished.Add(lease.ID)
		isWithdrawal := backend.IsWithdrawal(lease)
		if isWithdrawal && b.isUndone(ctx, lease.ID) {
			b.waiters.wake(lease.Key)
			return nil
		}
		if err := b.bar(ctx, lease.ID); err != nil {
			return err
		}
		if isWithdrawal {
			return b.withdraw(ctx, lease.Key, lease.ID)
		}
		if err := backend.CheckKey(lease.Key); err != nil {
			return err
		}
		state, _ := lease.State.(lastWrite)
		release := b.fairness.BeginRelease(ctx, lease.Key, lease.Token, state.grant)
		err := b.release(ctx, lease)
		b.fairness.EndRelease(ctx, lease.Key, release, err)
		return err
	})
}

// release frees the lease's key. It returns ErrLost if the lease had ended other than by a release.
func (b *Backend) release(ctx context.Context, lease locker.Lease) error {
	err := b.overwrite(ctx, lease, func(ctx context.Context, old Version) error {
		err := b.free(ctx, lease.Key, old, Record{ID: lease.ID, Token: lease.Token})
		// If only the reply was lost, a repeated Release may find the next holder's record.
		mayHaveFreed := !errors.Is(err, ErrConflict) && time.Since(lease.Start) < lease.TTL
		if err == nil || mayHaveFreed {
			b.released.Add(lease.ID)
		}
		return err
	})
	switch {
	case !errors.Is(err, locker.ErrLost):
		return err
	case b.released.Has(lease.ID):
		return nil
	}
	_ = b.withdraw(ctx, lease.Key, lease.ID) // stops a delayed renewal; the lease is lost either way
	return locker.ErrLost
}

// withdraw undoes a request whose outcome is unknown. The request is already in b.finished, so any
// write of it that is still in flight expects a version that was read before this call. It is
// enough that the key moves on to another version.
func (b *Backend) withdraw(ctx context.Context, key, id string) error {
	req := locker.Request{Key: key, ID: id, TTL: locker.MinTTL}
	valid := req.Validate() == nil
	if !valid {
		return nil // Acquire sent nothing
	}
	sender, isTransfer := b.senders.Get(id)
	if isTransfer {
		b.senders.Put(id, sender) // this call may have to be repeated
	}
	var first *Entry
	return b.update(ctx, key, func(ctx context.Context, e Entry) error {
		if first == nil {
			first = &e
		}
		if e.Version == "" && b.prunes {
			return nil // a create grants nothing
		}
		unchanged := e.Version == first.Version
		granted := e.heldBy(id)
		mayStillBeGranted := unchanged && !e.held()
		mayStillBeTransferred := unchanged && isTransfer && e.heldBy(sender)
		switch {
		case granted, mayStillBeGranted:
			return b.free(ctx, key, e.Version, Record{Token: e.nextToken()})
		case mayStillBeTransferred:
			return b.rewrite(ctx, key, e)
		}
		return nil
	})
}

// rewrite gives a held key another version. Its lease keeps the time that it has left.
func (b *Backend) rewrite(ctx context.Context, key string, e Entry) error {
	rec := e.Record
	rec.TTL = e.remaining()
	_, err := b.put(ctx, key, e.Version, rec)
	return err
}

// free writes a record that has no TTL, and wakes this Backend's waiters.
func (b *Backend) free(ctx context.Context, key string, old Version, rec Record) error {
	_, err := b.put(ctx, key, old, rec)
	if err == nil {
		b.waiters.wake(key)
	}
	return err
}
