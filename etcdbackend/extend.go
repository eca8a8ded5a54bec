package etcdbackend

import (
	"context"
	"errors"
	"fmt"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/lease"
	"github.com/locker/locker/etcdbackend/internal/queue"
	"github.com/locker/locker/etcdbackend/internal/rpc"
)

// Extend implements [locker.Locker]. It cannot raise the TTL, which etcd fixes at the grant.
func (b *Backend) Extend(ctx context.Context, held locker.Lease) (extended locker.Lease, err error) {
	err = b.do(ctx, "extend", held.Key, func(ctx context.Context) error {
		extended, err = b.extend(ctx, held)
		return err
	})
	return extended, err
}

func (b *Backend) extend(ctx context.Context, held locker.Lease) (locker.Lease, error) {
	r, err := b.requestOf(held)
	switch {
	case err != nil:
		return locker.Lease{}, err
	case held.TTL > r.lease.TTL:
		return locker.Lease{}, fmt.Errorf("cannot raise the TTL from %v to %v; acquire the lock with the longer TTL",
			r.lease.TTL, held.TTL)
	case r.ended.Load():
		return locker.Lease{}, locker.ErrLost
	}
	err = b.renew(ctx, r)
	switch {
	case errors.Is(err, queue.ErrGone):
		r.ended.Store(true)
		return locker.Lease{}, locker.ErrLost
	case err != nil:
		return locker.Lease{}, err
	case r.wanted.Err() != nil: // an unanswered Release can still free the lock at any moment
		return locker.Lease{}, errWithdrawn
	}
	held.Start, held.TTL = r.lease.Start(), r.lease.TTL
	return held, nil
}

// renew sends a keepalive and reads r's entry in one round trip. The read shows that the lock was
// not revoked, and supplies the term that confirms the keepalive.
func (b *Backend) renew(ctx context.Context, r *request) error {
	_, err := rpc.Retry(ctx, b.conn, func(ctx context.Context) (struct{}, error) {
		renewal := b.leases.Renew(ctx, r.lease)
		term, err := b.queues.Check(ctx, r.ticket)
		if err == nil {
			err = renewal.Confirm(term)
		}
		return struct{}{}, err
	})
	return err
}

// confirm completes the renewal that accompanied a grant, and renews again if it does not count.
func (b *Backend) confirm(ctx context.Context, r *request, renewal *lease.Renewal, term uint64) error {
	err := renewal.Confirm(term)
	if errors.Is(err, lease.ErrUnconfirmed) {
		return b.renew(ctx, r)
	}
	return err
}
