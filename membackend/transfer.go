package membackend

import (
	"cmp"
	"context"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// TransfersFor implements [locker.Transferer].
func (b *Backend) TransfersFor(t locker.Transferer) bool { return t == locker.Transferer(b) }

// Transfer implements [locker.Transferer].
func (b *Backend) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (locker.Lease, error) {
	if err := cmp.Or(backend.CheckTransfer(from, to), b.ready(ctx)); err != nil {
		return locker.Lease{}, failed("transfer", from.Key, err)
	}
	lease, err := b.store.transfer(from, to)
	return lease, failed("transfer", from.Key, err)
}

func (s *Store) transfer(from locker.Lease, to locker.Request) (locker.Lease, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.live(from.Key)
	g := cmp.Or(k.holder(from.ID), k.holder(to.ID))
	if g == nil || g.shared || g.lease.Token != from.Token || s.finished.Has(to.ID) {
		return locker.Lease{}, locker.ErrLost
	}
	s.transferred.Add(from.ID)
	keep := to.TTL
	if g.lease.ID == to.ID { // an earlier call has returned the lease, and its caller relies on it
		keep = max(keep, time.Until(g.until))
	}
	g.lease.ID, g.lease.Holder, g.lost = to.ID, to.Holder, to.Lost
	g.renew(keep)
	g.lease.TTL = to.TTL
	return g.lease, nil
}

// renew starts the grant's TTL again. The caller holds Store.mu.
func (g *grant) renew(ttl time.Duration) locker.Lease {
	g.lease.Start, g.lease.TTL = time.Now(), ttl
	g.until = g.lease.Start.Add(ttl)
	g.expiry.Reset(ttl)
	return g.lease
}
