package etcdbackend

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker/etcdbackend/internal/queue"
	"github.com/locker/locker/internal/hint"
)

// In a handoff, a writer takes the lock on the event that the last entry ahead of it is deleted. That
// saves the round trip of a promotion. It sends nothing, so its lease counts from its join or earlier,
// and its entry keeps the time of the join.

const (
	// maxFollowed is the most entries ahead of a writer that follows its whole queue. It limits the
	// events that one release causes.
	maxFollowed = 16
	// A handoff needs a lease that is younger than maxHandoffAge, and than its TTL divided by
	// handoffDivisor. After a longer wait, a round trip hardly matters.
	maxHandoffAge  = time.Second
	handoffDivisor = 10
)

// mayFollow reports whether the waiter can expect a handoff.
func (w *waiter) mayFollow(ctx context.Context) bool {
	nearFront := 0 < w.pos.Length && w.pos.Length <= maxFollowed
	needsFullTTL := w.request.NoExtend || hint.From(ctx).TimedHold
	return nearFront && !w.request.Shared && !needsFullTTL
}

// follow watches the deletions in the whole queue, so that the waiter needs no request to know that it
// is granted.
func (w *waiter) follow(ctx context.Context, inspect func(context.Context)) (stop func()) {
	follower, prefix := w.backend.queues.Follow(w.request.entry.Entry)
	handle := func(ctx context.Context, resp clientv3.WatchResponse) error {
		standing, err := follower.Handle(ctx, resp)
		switch {
		case err != nil:
			w.unsure.Set()
		case standing == queue.Left:
			w.moved.Set()
		case standing == queue.First:
			select {
			case w.first <- follower.Term():
			default: // an earlier response has said so
			}
		}
		return err
	}
	return w.backend.watcher.Deletions(ctx, prefix, handle, inspect, clientv3.WithPrefix())
}

// acceptsHandoff reports whether a waiter that was first in the given Raft term can use its lease as it is.
// Otherwise it must promote itself, which renews the lease, and after an election has it relocated.
func (w *waiter) acceptsHandoff(term uint64) bool {
	l := w.request.lease
	if w.joined.renewal != nil {
		_ = w.joined.renewal.Confirm(0, w.joined.Term) // after an error, the lease keeps its Start
	}
	recent := l.Age() < min(l.TTL/handoffDivisor, maxHandoffAge)
	return recent && !w.backend.leases.Outdated(l, term)
}
