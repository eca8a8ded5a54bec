package redisbackend

import (
	"context"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/notify"
	"github.com/locker/locker/redisbackend/internal/script"
)

// TransfersFor implements [locker.Transferer].
func (b *Backend) TransfersFor(t locker.Transferer) bool { return t == locker.Transferer(b) }

// Transfer implements [locker.Transferer]. A [Redlock] has no such method, because two receivers could
// each win a part of its servers.
func (b *Backend) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (lease locker.Lease, err error) {
	err = b.core.run(ctx, "transfer", from.Key, func(ctx context.Context) error {
		if err := backend.CheckTransfer(from, to); err != nil {
			return err
		}
		b.hub.Remove(from.ID)
		b.hub.Add(to.ID, notify.Watcher{Key: to.Key, Lost: to.Lost})
		res, err := b.do(ctx, b.core.store.Transfer(from, to))
		if err == nil && res.Status != script.OK {
			err = locker.ErrLost
		}
		if err != nil {
			b.hub.Remove(to.ID)
			return err
		}
		b.hub.Granted(to.ID)
		lease = script.Lease(to, from.Token, res.Sent)
		lease.State = &grant{owner: b.core}
		return nil
	})
	return lease, err
}
