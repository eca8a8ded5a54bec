package etcdbackend

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/lease"
	"github.com/locker/locker/etcdbackend/internal/queue"
	"github.com/locker/locker/internal/backend"
)

// RefusesFor implements [locker.Refuser].
func (b *Backend) RefusesFor(l locker.Locker) bool { return l == b }

// Acquire implements [locker.Locker].
func (b *Backend) Acquire(ctx context.Context, req locker.Request) (held locker.Lease, err error) {
	if err := req.Validate(); err != nil {
		return held, wrap(ctx, "acquire", req.Key, backend.Refused(err))
	}
	err = b.doNew(ctx, "acquire", req.Key, func(ctx context.Context) error {
		r, err := b.requests.open(b, req)
		if err != nil {
			return err
		}
		held, err = b.acquire(ctx, r, req.NoWait)
		return err
	})
	return held, err
}

// acquire returns the lease of r once it holds the lock. A Release interrupts it.
func (b *Backend) acquire(ctx context.Context, r *request, noWait bool) (locker.Lease, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := r.lock(ctx, cancel); err != nil {
		return locker.Lease{}, err
	}
	defer r.unlock()
	if err := b.obtain(ctx, r, noWait); err != nil {
		return locker.Lease{}, err
	}
	return r.granted(), nil
}

// obtain brings r to stateHeld. It resumes where an earlier call with the same ID has stopped. The caller
// has locked r.
func (b *Backend) obtain(ctx context.Context, r *request, noWait bool) error {
	switch {
	case r.withdrawn():
		return errWithdrawn
	case r.ended.Load():
		return queue.ErrGone
	case r.state == stateHeld:
		return nil
	}
	if r.Lost != nil {
		b.startMarkerWatch()
	}
	err := b.contend(ctx, r, noWait)
	if err == nil {
		err = b.relocateBeforeUse(ctx, r)
	}
	switch {
	case r.givenUp.Load():
		return errWithdrawn
	case err == nil:
		r.state = stateHeld
	case !r.mayHaveJoined(): // so the caller has nothing to withdraw
		if r.lease != nil {
			b.leases.Put(r.lease)
		}
		b.requests.finish(r, stateReleased)
		return backend.Refused(err)
	}
	return err
}

// contend joins the lock's queue and, unless noWait is set, waits until r is granted.
func (b *Backend) contend(ctx context.Context, r *request, noWait bool) error {
	if err := b.conn.Mixed(); err != nil {
		return err
	}
	if r.lease == nil {
		l, err := b.leases.Get(ctx, b.leaseTTL(r.TTL))
		if err != nil {
			return err
		}
		b.assign(r, l)
	}
	joined, err := b.join(ctx, r, noWait)
	if errors.Is(err, queue.ErrGone) { // a reused lease may have ended unnoticed
		joined, err = b.rejoin(ctx, r, noWait)
	}
	if err != nil {
		return err
	}
	if !joined.Granted() {
		if noWait {
			return b.refuseHeld(ctx, r, joined.Position)
		}
		if err := b.wait(ctx, r, joined); err != nil {
			return err
		}
	}
	return b.conn.Mixed() // a grant does not count if another cluster has replied meanwhile
}

// refuseHeld ends a request that found the lock held and does not wait. It has no entry.
func (b *Backend) refuseHeld(ctx context.Context, r *request, pos queue.Position) error {
	if err := b.recycle(ctx, r); err != nil {
		return err
	}
	return &locker.HeldError{Key: r.Key, Holder: pos.Holder.Holder}
}

// leaseTTL rounds a TTL up to one that etcd grants.
func (b *Backend) leaseTTL(ttl time.Duration) time.Duration {
	roundedUp := (ttl + time.Second - 1).Truncate(time.Second)
	return max(roundedUp, b.minTTL)
}

// assign gives r a lease and the entry that goes with it.
func (b *Backend) assign(r *request, l *lease.Lease) {
	r.lease = l
	r.entry = b.queues.NewOwnEntry(r.Key, r.Shared, l.ID, queue.Value{ID: r.ID, Holder: r.Holder, Owner: b.id})
}

// joinResult is where a join has put a request.
type joinResult struct {
	queue.Position
	renewal *lease.Renewal // the keepalive that was sent with the join; nil if the lease was fresh
}

// join adds r to the queue and, in the same round trip, restores a reused lease's full TTL.
func (b *Backend) join(ctx context.Context, r *request, noWait bool) (joinResult, error) {
	if r.lease.Fresh() {
		pos, err := b.queues.Join(ctx, r.entry, noWait)
		return joinResult{Position: pos}, err
	}
	renewal := b.leases.Refresh(ctx, r.lease)
	pos, err := b.queues.Join(ctx, r.entry, noWait)
	if err == nil && pos.Granted() {
		err = b.confirm(ctx, r, renewal, pos.Term)
	}
	return joinResult{Position: pos, renewal: renewal}, err
}

// rejoin is join with a newly granted lease.
func (b *Backend) rejoin(ctx context.Context, r *request, noWait bool) (joinResult, error) {
	l, err := b.leases.Grant(ctx, r.lease.TTL)
	if err != nil {
		if !r.entry.JoinSent() { // the request ends here, and its lease must not be reused
			b.leases.Discard(r.lease)
		}
		return joinResult{}, err
	}
	b.leases.Discard(r.lease)
	b.assign(r, l)
	r.rejoined = true
	return b.join(ctx, r, noWait)
}
