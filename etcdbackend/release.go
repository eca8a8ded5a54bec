package etcdbackend

import (
	"context"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/lease"
	"github.com/locker/locker/internal/backend"
)

// Release implements [locker.Locker].
func (b *Backend) Release(ctx context.Context, held locker.Lease) error {
	return b.do(ctx, "release", held.Key, func(ctx context.Context) error {
		if backend.IsWithdrawal(held) {
			return b.withdraw(ctx, held.ID)
		}
		r, err := b.requestOf(held)
		if err != nil {
			return err
		}
		return b.release(ctx, r)
	})
}

// release frees a granted lock. It resumes where an earlier call has stopped.
func (b *Backend) release(ctx context.Context, r *request) error {
	b.requests.refuse(r.ID)
	r.giveUp()
	if err := r.lock(ctx, nil); err != nil {
		return err
	}
	defer r.unlock()
	if r.state == stateHeld {
		if err := b.remove(ctx, r); err != nil {
			return err
		}
	}
	switch r.state {
	case stateRemoved:
		return b.recycle(ctx, r)
	case stateLost:
		return locker.ErrLost
	}
	return nil
}

// remove deletes r's entry, and moves r to stateRemoved or stateLost. The entry decides which,
// because the lease outlives a broken lock.
func (b *Backend) remove(ctx context.Context, r *request) error {
	if !r.revoking { // no delete has been sent yet
		r.lostBeforeRelease = r.ended.Load()
	}
	removed, err := b.removeEntry(ctx, r)
	if err != nil {
		b.discardLeases(r) // the revocation frees the lock even if the caller does not try again
		r.revoking = true
		return err
	}
	if removed {
		r.state = stateRemoved
		return nil
	}

	// The entry was already gone. A lease that has run out too needs no revocation.
	if r.lease.WithinTTL() {
		b.leases.Discard(r.lease)
	}
	triedBefore := r.revoking || r.entry.RemoveRepeated()
	if triedBefore && !r.lostBeforeRelease && r.lease.WithinTTL() {
		r.state = stateRemoved // it cannot have expired yet, so an earlier request deleted it
	} else {
		b.requests.finish(r, stateLost)
	}
	return nil
}

// removeEntry deletes r's entry, and reports whether it was there. Unless it fails, it ends any relocation.
func (b *Backend) removeEntry(ctx context.Context, r *request) (removed bool, err error) {
	removed, err = b.queues.Remove(ctx, r.entry)
	switch {
	case err != nil || r.next == nil:
		return removed, err
	case removed:
		b.dropNext(r)
		return true, nil
	}
	// The entry is not on r.lease, and no move takes it back there.
	r.revoking = r.revoking || r.entry.RemoveRepeated()
	b.keepNext(r)
	return b.queues.Remove(ctx, r.entry)
}

// discardLeases revokes the leases that can have r's entry, in the background. The caller has locked r.
func (b *Backend) discardLeases(r *request) {
	for _, l := range r.leases() {
		b.leases.Discard(l)
	}
}

// recycle finishes a request that has no entry, and hands its lease on if that is safe.
func (b *Backend) recycle(ctx context.Context, r *request) error {
	r.state = stateRemoved
	if r.entry.JoinRepeated() { // a delayed copy could create the entry again while the lease exists
		if err := b.leases.Revoke(ctx, r.lease); err != nil {
			return err
		}
	} else {
		b.leases.Put(r.lease)
	}
	b.requests.finish(r, stateReleased)
	return nil
}

// withdraw undoes a request, however far it has come, by revoking its leases.
func (b *Backend) withdraw(ctx context.Context, id string) error {
	b.requests.refuse(id)
	r := b.requests.find(id)
	if r == nil {
		return nil
	}
	r.giveUp()
	if err := r.lock(ctx, nil); err != nil {
		return err
	}
	defer r.unlock()
	if r.state >= stateReleased { // the lease may belong to another request by now
		return nil
	}
	if r.lease != nil {
		if err := b.revokeAll(ctx, append(r.transfer.superseded, r.leases()...)); err != nil {
			return err
		}
	}
	b.requests.finish(r, stateReleased)
	return nil
}

// revokeAll revokes leases. After an error, it leaves the rest to the background.
func (b *Backend) revokeAll(ctx context.Context, leases []*lease.Lease) (err error) {
	for _, l := range leases {
		if err == nil {
			err = b.leases.Revoke(ctx, l)
		}
		if err != nil {
			b.leases.Discard(l)
		}
	}
	return err
}
