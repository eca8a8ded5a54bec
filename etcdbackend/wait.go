package etcdbackend

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/queue"
	"github.com/locker/locker/etcdbackend/internal/watch"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
)

// ownWatchDelay is how long a waiter goes without a watch on its own entry. Most waits end sooner.
const ownWatchDelay = time.Second

// keepalivesPerTTL lets a waiter's lease survive a keepalive that is lost.
const keepalivesPerTTL = 3

// waiter is a request that stands behind others in a queue.
type waiter struct {
	backend *Backend
	request *request
	joined  joinResult
	first   chan uint64    // the entry has been first; the value is the highest Raft term seen by then
	moved   watch.Signal   // the position has probably changed
	unsure  watch.Signal   // a change may have gone unnoticed
	pos     queue.Position // owned by advance
	renewed time.Time      // when the last successful keepalive was sent; owned by keepAlive
}

// wait blocks until r holds the lock and its lease has a full TTL, or nearly so after a handoff.
func (b *Backend) wait(ctx context.Context, r *request, joined joinResult) error {
	w := &waiter{
		backend: b, request: r, joined: joined, pos: joined.Position, renewed: r.lease.Start(),
		first: make(chan uint64, 1), moved: watch.NewSignal(), unsure: watch.NewSignal(),
	}
	// A Client sends a release together with its next join for the key. If the join has arrived first, the
	// entry ahead will be gone before a watch exists.
	if joined.Next() && b.requests.refused(joined.Ahead.ID) {
		w.moved.Set()
	}
	waiting, stop := context.WithCancel(ctx)
	var keeper sync.WaitGroup
	var keepErr error
	keeper.Go(func() {
		defer stop()
		keepErr = w.keepAlive(waiting)
	})
	err := w.advance(waiting)
	stop()
	keeper.Wait()

	switch {
	case err == nil || errors.Is(err, locker.ErrUnavailable):
		return err
	case errors.Is(err, queue.ErrGone) && time.Since(w.renewed) > r.lease.TTL:
		return backend.Unavailable(err) // no keepalive got through in time
	case keepErr != nil: // it has ended advance
		return keepErr
	case ctx.Err() == nil:
		return err
	}
	// The caller has ended the wait. Without a connection, nothing shows that the lock is still held.
	if err := b.conn.Err(); err != nil {
		return err
	}
	return fmt.Errorf("%w while waiting: %w", ctx.Err(), &locker.HeldError{Key: r.Key, Holder: w.pos.Holder.Holder})
}

// advance follows the queue until the waiter is granted. A release wakes one writer, or the readers
// up to the next writer.
func (w *waiter) advance(ctx context.Context) error {
	b, entry := w.backend, w.request.entry
	unwatch := w.watchAhead(ctx)
	defer func() { unwatch() }()
	watchOwn := time.NewTimer(ownWatchDelay)
	defer watchOwn.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-watchOwn.C: // fires once
			unwatchOwn := b.watcher.Deletion(ctx, entry.Key, w.pos.Revision, w.moved, w.unsure)
			defer unwatchOwn()
			continue
		case <-w.unsure:
			moved, err := b.queues.Moved(ctx, entry, &w.pos)
			if err != nil {
				return err
			}
			if !moved {
				continue
			}
		case term := <-w.first:
			if w.acceptsHandoff(term) {
				return nil
			}
		case <-w.moved:
		}
		pos, err := w.promote(ctx)
		if err != nil || pos.Granted() {
			return err
		}
		anotherAhead := pos.Ahead.Key != w.pos.Ahead.Key
		w.pos = pos
		if anotherAhead {
			unwatch()
			unwatch = w.watchAhead(ctx)
		}
	}
}

// watchAhead watches for the deletion of the nearest entry that excludes the waiter, or of all
// of them if it can expect a handoff.
func (w *waiter) watchAhead(ctx context.Context) (stop func()) {
	// If the watch may have missed the deletion, most waiters first check with a cheap read. The next
	// writer tries to promote itself at once, because that read would add a round trip to the handoff
	// of a briefly held lock. Readers read all the same, because any number of them can be next.
	gap := w.unsure
	if w.pos.Next() && !w.request.Shared {
		gap = w.moved
	}
	ahead := w.pos.Ahead
	inspect := func(ctx context.Context) {
		if w.backend.queues.Gone(ctx, ahead) {
			w.unsure.Set()
		}
	}
	if w.mayFollow(ctx) {
		return w.follow(ctx, inspect)
	}
	return w.backend.watcher.DeletionWithInspections(ctx, ahead.Key, w.pos.Revision, w.moved, gap, inspect)
}

// promote reads the waiter's position. It renews the lease in the same round trip, in case the
// waiter is granted.
func (w *waiter) promote(ctx context.Context) (queue.Position, error) {
	b, r := w.backend, w.request
	renewal := b.leases.Refresh(ctx, r.lease)
	pos, err := b.queues.Promote(ctx, r.entry)
	if err == nil && pos.Granted() {
		err = b.confirm(ctx, r, renewal, pos.Term)
	}
	return pos, err
}

// keepAlive renews the waiter's lease three times per TTL, until ctx ends or an outage outlasts the
// lease. It returns nil if ctx ends while the server is responding. Once per TTL it has the position
// checked, because a frozen member's watch is silent.
func (w *waiter) keepAlive(ctx context.Context) error {
	b, l := w.backend, w.request.lease
	period := l.TTL / keepalivesPerTTL
	cycle := keepalivesPerTTL * period // one TTL, in whole periods
	// All waiters count their periods from b.opened, so that their requests share batches.
	sent := w.renewed.Sub(b.opened)
	for {
		due := sent.Truncate(period) + period
		if !pace.Sleep(ctx, due-time.Since(b.opened)) {
			return nil
		}
		previous := sent
		sent = time.Since(b.opened)
		found, err := b.leases.KeepAlive(ctx, l.ID)
		firstErr := err // a later one may only say that ctx has ended
		for w.worthRetry(ctx, err) {
			found, err = b.leases.KeepAlive(ctx, l.ID)
		}
		switch {
		case err == nil && found:
			w.renewed = b.opened.Add(sent)
		case err == nil:
			w.unsure.Set() // the entry decides whether the lease has really ended
		case ctx.Err() == nil:
			return err
		case errors.Is(firstErr, locker.ErrUnavailable):
			return firstErr
		}
		newCycle := sent/cycle != previous/cycle
		if newCycle {
			w.unsure.Set()
		}
	}
}

// worthRetry reports whether a keepalive has met an outage that the waiter's lease may yet survive.
func (w *waiter) worthRetry(ctx context.Context, err error) bool {
	if !errors.Is(err, locker.ErrUnavailable) || ctx.Err() != nil {
		return false
	}
	return time.Since(w.renewed) < w.request.lease.TTL
}
