package redisbackend

import (
	"context"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/notify"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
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
		b.hub.Add(to.ID, notify.Watcher{Lost: to.Lost})
		res, err := b.transfer(ctx, from, to)
		if err == nil && res.Status != script.OK {
			err = locker.ErrLost
		}
		if err != nil {
			b.hub.Remove(to.ID)
			return err
		}
		b.received.Add(to.ID)
		lease = script.Lease(to, from.Token, res.Sent)
		lease.State = &grant{owner: b.core}
		b.hub.Granted(lease)
		return nil
	})
	return lease, err
}

// transfer runs the script until it replies OK or Lost. If an earlier copy has taken effect, it takes
// a second request to replace that copy's TTL and label.
func (b *Backend) transfer(ctx context.Context, from locker.Lease, to locker.Request) (transport.Result, error) {
	var knownEnd script.Time
	for {
		res, err := b.do(ctx, b.core.store.Transfer(from, to, knownEnd))
		if err != nil || res.Status != script.Held {
			return res, err
		}
		knownEnd = res.Now.Add(res.Remaining)
		to.TTL = b.received.TTL(to, res.Remaining)
	}
}
