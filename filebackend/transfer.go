package filebackend

import (
	"cmp"
	"context"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// TransfersFor implements [locker.Transferer].
func (b *Backend) TransfersFor(t locker.Transferer) bool { return t == locker.Transferer(b) }

// Transfer implements [locker.Transferer].
func (b *Backend) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (lease locker.Lease, err error) {
	err = b.call(ctx, "transfer", from.Key, func(ctx context.Context) error {
		if err := backend.CheckTransfer(from, to); err != nil {
			return err
		}
		if s, err := b.dir.read(ctx, from.Key); err == nil && s.Holder == nil {
			return locker.ErrLost // an update would create the directory
		}
		if to.Lost != nil {
			b.subs.add(to)
		}
		lease, err = b.transfer(ctx, from, to)
		if err != nil {
			b.subs.remove(to.ID)
			return err
		}
		b.subs.granted(ctx, to.ID)
		return nil
	})
	return lease, err
}

func (b *Backend) transfer(ctx context.Context, from locker.Lease, to locker.Request) (lease locker.Lease, err error) {
	e := entry{ID: to.ID, Label: to.Holder}
	if to.Lost != nil {
		if e.Mailbox, err = b.subs.address(); err != nil {
			return lease, err
		}
	}
	lease = locker.Lease{Key: to.Key, ID: to.ID, Holder: to.Holder, Token: from.Token, TTL: to.TTL, State: &leaseState{owner: b}}
	err = b.dir.update(ctx, from.Key, func(t *txn) error {
		g := cmp.Or(t.grantOf(from.ID), t.grantOf(to.ID))
		if g == nil || g.Shared || g.Token != from.Token || b.finished.Has(to.ID) {
			return locker.ErrLost
		}
		b.subs.remove(from.ID) // so that the transfer is not reported as a loss
		keep := to.TTL
		if g.ID == to.ID { // an earlier call has returned the lease, and its caller relies on it
			keep = max(keep, g.Until-t.now)
		}
		if backend.Revokes(from) {
			keep = max(keep, g.Until-t.now)
			t.notify = append(t.notify, g.entry)
		}
		t.onCommit = func() { b.granted.keep(from.Key, from.ID, t.now+backend.FinishedFor) }
		g.entry = e
		lease.Start = t.renew(to.ID, keep)
		if len(t.Queue) > 0 {
			t.notify = append(t.notify, t.Queue[0]) // the lock may expire sooner than this waiter expects
		}
		return nil
	})
	return lease, err
}
