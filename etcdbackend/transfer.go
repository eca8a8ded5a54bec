package etcdbackend

import (
	"context"
	"errors"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/queue"
	"github.com/locker/locker/internal/backend"
)

// TransfersFor implements [locker.Transferer].
func (b *Backend) TransfersFor(t locker.Transferer) bool { return t == locker.Transferer(b) }

// Transfer implements [locker.Transferer]. It moves the holder's entry to a new etcd lease. The entry
// keeps its create revision, which is both its token and its place in the queue.
func (b *Backend) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (held locker.Lease, err error) {
	err = b.do(ctx, "transfer", from.Key, func(ctx context.Context) error {
		if err := backend.CheckTransfer(from, to); err != nil {
			return err
		}
		if err := b.conn.Mixed(); err != nil {
			return err
		}
		r, err := b.requests.open(b, to)
		if errors.Is(err, errWithdrawn) {
			return locker.ErrLost
		} else if err != nil {
			return err
		}
		if err := r.lock(ctx, nil); err != nil {
			return err
		}
		defer r.unlock()
		if r.withdrawn() {
			return locker.ErrLost
		}
		if r.Lost != nil {
			b.startNotices()
		}
		switch err := b.transfer(ctx, from, r); {
		case errors.Is(err, queue.ErrGone):
			b.abandon(r)
			return locker.ErrLost
		case err != nil:
			return err
		}
		r.state = stateHeld
		held = r.granted()
		return b.conn.Mixed()
	})
	return held, err
}

// transfer makes the entry of from that of r. It resumes where an earlier call has stopped, and returns
// queue.ErrGone if neither holds the lock.
func (b *Backend) transfer(ctx context.Context, from locker.Lease, r *request) error {
	holders, _, err := b.queues.Holders(ctx, from.Key)
	if err != nil {
		return err
	}
	if len(holders) != 1 {
		return queue.ErrGone
	}
	e := holders[0]
	sameGrant := !e.Shared && uint64(e.Revision) == from.Token
	heldByEither := e.ID == from.ID || e.ID == r.ID
	if !sameGrant || !heldByEither {
		return queue.ErrGone
	}
	moved := r.lease != nil && e.Lease == r.lease.ID // by an earlier call
	if !moved {
		if err := b.move(ctx, e, r); err != nil {
			return err
		}
	}
	if sender := b.requests.find(from.ID); sender != nil {
		b.requests.refuse(sender.ID)
		b.requests.drop(sender)
	}
	if r.lease.Fresh() {
		return nil
	}
	return b.renewWithRetry(ctx, r)
}

// move attaches e to a new lease of r, and revokes its former one. The entry is still named after a
// former lease, so that must never serve another request.
func (b *Backend) move(ctx context.Context, e queue.Entry, r *request) error {
	reusable := r.lease != nil && r.lease.Age() <= r.lease.TTL/2 // from an earlier call
	if !reusable {
		l, err := b.leases.Grant(ctx, b.leaseTTL(r.TTL))
		if err != nil {
			return err
		}
		r.lease = l
	}
	r.ticket = b.queues.Successor(e, r.lease.ID, queue.Value{ID: r.ID, Holder: r.Holder, Owner: b.id})
	if err := b.queues.Move(ctx, e, r.ticket); err != nil {
		return err
	}
	b.leases.DiscardForeign(e.Lease)
	return nil
}

// abandon ends a request whose transfer has been refused. The caller has locked r.
func (b *Backend) abandon(r *request) {
	if r.lease != nil {
		b.leases.Discard(r.lease)
	}
	b.requests.finish(r, stateLost)
}
