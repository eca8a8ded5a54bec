package etcdbackend

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/lease"
	"github.com/locker/locker/etcdbackend/internal/queue"
	"github.com/locker/locker/internal/backend"
)

// transferState is what the calls of Transfer to one request leave for each other, and for its end.
type transferState struct {
	moveSent   bool           // a holder's entry may be attached to one of the request's leases
	superseded []*lease.Lease // of earlier moves, which may have arrived or still may

	// latestLost is the Lost of the latest call, which replaces the request's. A marker reads it without
	// locking the request.
	latestLost atomic.Pointer[func(locker.Reason)]
}

// TransfersFor implements [locker.Transferer].
func (b *Backend) TransfersFor(t locker.Transferer) bool { return t == locker.Transferer(b) }

// Transfer implements [locker.Transferer]. It moves the holder's entry to a new etcd lease. The entry
// keeps its create revision, which is both its token and its position in the queue.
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
		r.adopt(to)
		if to.Lost != nil {
			b.startMarkerWatch()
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

// adopt gives r the settings of the latest Transfer. The caller has locked r.
func (r *request) adopt(to locker.Request) {
	r.Holder = to.Holder
	r.transfer.latestLost.Store(&to.Lost)
	reliedOn := r.state == stateHeld // an earlier call has returned the lease
	if !reliedOn || to.TTL > r.TTL {
		r.TTL = to.TTL
	}
}

// transfer makes the entry of from that of r. It resumes where an earlier call has stopped, and returns
// queue.ErrGone if neither holds the lock.
func (b *Backend) transfer(ctx context.Context, from locker.Lease, r *request) error {
	if r.next != nil { // a relocation has followed an earlier call, and could undo this one's move
		if err := b.relocate(ctx, r); err != nil {
			return err
		}
	}
	if err := b.takeEntry(ctx, from, r); err != nil {
		return err
	}
	b.discardSuperseded(r)
	if sender := b.requests.find(from.ID); sender != nil {
		b.requests.refuse(sender.ID)
		b.requests.drop(sender)
	}
	if r.lease.Fresh() {
		return nil
	}
	if err := b.renewWithRetry(ctx, r); err != nil {
		return err
	}
	return b.relocateBeforeUse(ctx, r)
}

// maxMoves limits the moves that one Transfer tries.
const maxMoves = 3

var errNotMoved = backend.Unavailable(errors.New("the new lease keeps ending before the lock is moved to it"))

// takeEntry moves the entry to a lease with the settings of r. Only a read shows that the entry is gone:
// a move also fails if that of an earlier call arrives first, or if the new lease has expired.
func (b *Backend) takeEntry(ctx context.Context, from locker.Lease, r *request) error {
	usable := r.lease != nil && r.lease.TTL == b.leaseTTL(r.TTL) && r.entry.Holder == r.Holder
	for range maxMoves {
		e, err := b.transferable(ctx, from, r.ID)
		if err != nil {
			return err
		}
		if usable && e.Lease == r.lease.ID { // an earlier call has moved it
			return nil
		}
		if backend.Revokes(from) {
			err = b.revoke(ctx, e, r)
		} else {
			err = b.move(ctx, e, r, usable)
		}
		if !errors.Is(err, queue.ErrGone) {
			return err
		}
		usable = false
	}
	return errNotMoved
}

// transferable returns the entry of from, which may already have the ID to, or queue.ErrGone.
func (b *Backend) transferable(ctx context.Context, from locker.Lease, to string) (queue.Entry, error) {
	holders, _, err := b.queues.Holders(ctx, from.Key)
	if err != nil {
		return queue.Entry{}, err
	}
	if len(holders) != 1 {
		return queue.Entry{}, queue.ErrGone
	}
	e := holders[0]
	sameGrant := !e.Shared && uint64(e.Revision) == from.Token
	heldByEither := e.ID == from.ID || e.ID == to
	if !sameGrant || !heldByEither {
		return queue.Entry{}, queue.ErrGone
	}
	return e, nil
}

// replaceLease gives r a new lease. Its former one cannot be revoked yet, because it may have the entry.
func (b *Backend) replaceLease(ctx context.Context, r *request, ttl time.Duration) error {
	l, err := b.leases.Grant(ctx, b.leaseTTL(ttl))
	if err != nil {
		return err
	}
	if r.lease != nil {
		r.transfer.superseded = append(r.transfer.superseded, r.lease)
	}
	r.lease = l
	return nil
}

// move attaches e to a lease of r, and revokes its former one. The entry is still named after a former
// lease, so that must never serve another request. Usable means that r has a lease with its settings.
func (b *Backend) move(ctx context.Context, e queue.Entry, r *request, usable bool) error {
	if !usable || r.lease.Age() > r.lease.TTL/2 {
		if err := b.replaceLease(ctx, r, r.TTL); err != nil {
			return err
		}
	}
	if err := b.queues.Move(ctx, e, b.prepareMove(e, r)); err != nil {
		return err
	}
	b.leases.DiscardEmpty(e.Lease)
	return nil
}

// prepareMove notes that e is about to move to the lease of r, and returns the new entry of r.
func (b *Backend) prepareMove(e queue.Entry, r *request) *queue.OwnEntry {
	r.entry = b.queues.Successor(e, r.lease.ID, queue.Value{ID: r.ID, Holder: r.Holder, Owner: b.id})
	r.transfer.moveSent = true
	return r.entry
}

// discardSuperseded revokes the former leases of r in the background. The caller has locked r.
func (b *Backend) discardSuperseded(r *request) {
	for _, l := range r.transfer.superseded {
		b.leases.Discard(l)
	}
	r.transfer.superseded = nil
}

// abandon ends a request whose transfer has been refused. The caller has locked r.
func (b *Backend) abandon(r *request) {
	if r.lease != nil {
		b.leases.Discard(r.lease)
	}
	b.discardSuperseded(r)
	b.requests.finish(r, stateLost)
}
