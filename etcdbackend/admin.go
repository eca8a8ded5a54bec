package etcdbackend

import (
	"context"
	"errors"
	"iter"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/queue"
)

// Inspect implements [locker.Inspector]. Remaining is rounded down to whole seconds.
func (b *Backend) Inspect(ctx context.Context, key string) (h locker.Holding, err error) {
	err = b.do(ctx, "inspect", key, func(ctx context.Context) error {
		holder, waiters, err := b.queues.Holder(ctx, key)
		if h = holding(holder, waiters); h.Token != 0 {
			h.Remaining, err = b.leases.Remaining(ctx, holder.Lease)
		}
		return err
	})
	if err != nil {
		return locker.Holding{}, err
	}
	return h, nil
}

func holding(e queue.Entry, waiters int) locker.Holding {
	h := locker.Holding{Key: e.Lock, ID: e.ID, Holder: e.Holder, Token: uint64(e.Revision), Waiters: waiters}
	if e.Since != 0 {
		h.Since = time.UnixMilli(e.Since)
	}
	return h
}

// List implements [locker.Lister]. It omits Remaining, which would cost a request per lock.
func (b *Backend) List(ctx context.Context) iter.Seq2[locker.Holding, error] {
	return func(yield func(locker.Holding, error) bool) {
		var h locker.Holding // the lock whose entries are being read
		for e, err := range b.entries(ctx) {
			switch {
			case err != nil:
				yield(locker.Holding{}, err)
				return
			case e.Lock != h.Key:
				if h.Token != 0 && !yield(h, nil) {
					return
				}
				h = holding(e, 0)
			case uint64(e.Revision) < h.Token:
				h = holding(e, h.Waiters+1)
			default:
				h.Waiters++
			}
		}
		if h.Token != 0 {
			yield(h, nil)
		}
	}
}

// entries yields the entries of all locks. Each page is a call of its own, so that Close does not
// wait for the loop body.
func (b *Backend) entries(ctx context.Context) iter.Seq2[queue.Entry, error] {
	return func(yield func(queue.Entry, error) bool) {
		for cursor, more := "", true; more; more = cursor != "" {
			var page []queue.Entry
			err := b.do(ctx, "list", "", func(ctx context.Context) (err error) {
				page, cursor, err = b.queues.Page(ctx, cursor)
				return err
			})
			if err != nil {
				yield(queue.Entry{}, err)
				return
			}
			for _, e := range page {
				if !yield(e, nil) {
					return
				}
			}
		}
	}
}

// Break implements [locker.Breaker]. A holder that is connected is notified at once.
func (b *Backend) Break(ctx context.Context, held locker.Holding) error {
	return b.do(ctx, "break", held.Key, func(ctx context.Context) error {
		for {
			holder, _, err := b.queues.Holder(ctx, held.Key)
			if err != nil {
				return err
			}
			if held.Token == 0 || uint64(holder.Revision) != held.Token {
				return locker.ErrLost
			}
			// Read again after ErrGone: older clients move their entries between leases.
			if err := b.queues.Break(ctx, holder); !errors.Is(err, queue.ErrGone) {
				return err
			}
		}
	})
}

// watchNotices reports broken locks to their holders until ctx ends. One watch on the notices that
// Break leaves is far cheaper than a watch per lock.
func (b *Backend) watchNotices(ctx context.Context) {
	prefix := b.queues.NoticePrefix(b.id)
	b.watcher.Run(ctx, prefix, func(resp clientv3.WatchResponse) (err error) {
		var ids []string
		if resp.Created {
			ids, err = b.queues.Notices(ctx, b.id)
		}
		for _, event := range resp.Events {
			ids = append(ids, strings.TrimPrefix(string(event.Kv.Key), prefix))
		}
		for _, id := range ids {
			if r := b.requests.find(id); r != nil && !r.ended.Swap(true) && r.Lost != nil {
				r.Lost(locker.ReasonTaken)
			}
		}
		return err
	}, clientv3.WithPrefix(), clientv3.WithFilterDelete())
}
