package etcdbackend

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/queue"
	"github.com/locker/locker/etcdbackend/internal/rpc"
	"github.com/locker/locker/etcdbackend/internal/watch"
	"github.com/locker/locker/internal/backend"
)

// ownWatchDelay is how long a waiter goes without a watch on its own entry. Most waits end sooner.
const ownWatchDelay = time.Second

// waiter is a request that stands behind others in a queue.
type waiter struct {
	backend *Backend
	request *request
	wake    watch.Signal   // the position may have changed
	pos     queue.Position // owned by advance
	renewed time.Time      // when the last successful keepalive was sent; owned by keepAlive
}

// wait blocks until r is first in its queue and its lease has a full TTL.
func (b *Backend) wait(ctx context.Context, r *request, pos queue.Position) error {
	w := &waiter{backend: b, request: r, wake: watch.NewSignal(), pos: pos, renewed: r.lease.Start()}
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
	case keepErr != nil:
		return keepErr
	case errors.Is(err, queue.ErrGone) && time.Since(w.renewed) > r.lease.TTL:
		return backend.Unavailable(err) // no keepalive got through in time
	case ctx.Err() == nil:
		return err
	}
	if err := b.conn.Err(); err != nil {
		return err
	}
	return fmt.Errorf("%w while waiting: %w", ctx.Err(), &locker.HeldError{Key: r.Key, Holder: w.pos.Holder})
}

// advance follows the queue until the waiter is first. It watches only the entry just ahead, so a
// release wakes one waiter. It also polls once per TTL, because a frozen member's watch is silent.
func (w *waiter) advance(ctx context.Context) error {
	watcher, ticket := w.backend.watcher, w.request.ticket
	unwatch := watcher.Deletion(ctx, w.pos.Ahead, w.pos.Revision, w.wake)
	defer func() { unwatch() }()
	poll := time.NewTicker(w.request.lease.TTL)
	defer poll.Stop()
	watchOwn := time.NewTimer(ownWatchDelay)
	defer watchOwn.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-watchOwn.C: // fires once
			defer watcher.Deletion(ctx, ticket.Key, w.pos.Revision, w.wake)()
			continue
		case <-poll.C:
		case <-w.wake:
		}
		pos, err := w.promote(ctx)
		if err != nil || pos.First() {
			return err
		}
		if pos.Ahead != w.pos.Ahead {
			unwatch()
			unwatch = watcher.Deletion(ctx, pos.Ahead, pos.Revision, w.wake)
		}
		w.pos = pos
	}
}

// promote reads the waiter's position. It renews the lease in the same round trip, in case the
// waiter is first.
func (w *waiter) promote(ctx context.Context) (queue.Position, error) {
	b, r := w.backend, w.request
	renewal := b.leases.Renew(ctx, r.lease)
	pos, err := b.queues.Promote(ctx, r.ticket)
	if err == nil && pos.First() {
		err = b.confirm(ctx, r, renewal, pos.Term)
	}
	return pos, err
}

// keepAlive renews the waiter's lease until ctx ends or an outage outlasts the lease. It returns
// nil if ctx ends while the server is responding.
func (w *waiter) keepAlive(ctx context.Context) error {
	l := w.request.lease
	for sent := w.renewed; rpc.Sleep(ctx, l.TTL/3-time.Since(sent)); {
		sent = time.Now()
		reply, err := w.backend.leases.KeepAlive(ctx, l.ID)
		outage := err
		for errors.Is(err, locker.ErrUnavailable) && ctx.Err() == nil && time.Since(w.renewed) < l.TTL {
			reply, err = w.backend.leases.KeepAlive(ctx, l.ID)
		}
		switch {
		case err == nil && reply.Found:
			w.renewed = sent
		case err == nil:
			w.wake.Set() // the entry decides whether the lease has really ended
		case ctx.Err() == nil:
			return err
		case errors.Is(outage, locker.ErrUnavailable):
			return outage
		}
	}
	return nil
}
