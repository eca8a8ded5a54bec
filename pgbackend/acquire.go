package pgbackend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/pgbackend/internal/pool"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/session"
)

// request is one request ID, from Acquire until nothing of it is left on the server.
//
// A goroutine of its own serves the request, so the caller can leave at any time while a
// statement that was already sent is seen through and, if necessary, undone.
type request struct {
	locker.Request // with the TTL rounded up
	key            query.Key
	cancel         context.CancelFunc // stops the attempts
	decided        chan struct{}      // closed when no more attempts will be made

	err   error  // the result of the latest attempt, or of a try or round since then
	grant *grant // the latest attempt that was sent; earlier ones have ended
	// leftQueue, if not nil, is closed when the session in which the request waited holds no more locks.
	leftQueue chan struct{}
}

func (r *request) need() pool.Need { return pool.Need{TTL: r.TTL, NoExtend: r.NoExtend} }

func (r *request) mode() query.Mode {
	if r.Shared {
		return query.Shared
	}
	return query.Exclusive
}

func (r *request) held() error { return &locker.HeldError{Key: r.Key} }

// RefusesFor implements [locker.Refuser].
func (b *Backend) RefusesFor(l locker.Locker) bool { return l == b }

// Acquire implements [locker.Locker].
func (b *Backend) Acquire(ctx context.Context, req locker.Request) (lease locker.Lease, err error) {
	if err := req.Validate(); err != nil {
		return lease, wrap("acquire", req.Key, backend.Refused(err))
	}
	req.TTL = grantedTTL(req.TTL)
	err = b.call(ctx, "acquire", req.Key, func(ctx context.Context) error {
		return b.outages.Do(ctx, func(ctx context.Context) (err error) {
			lease, err = b.acquire(ctx, req)
			return err
		})
	})
	return lease, err
}

// grantedTTL rounds a TTL up to one that the backend supports.
func grantedTTL(ttl time.Duration) time.Duration {
	ttl = max(ttl, minTTL)
	return (ttl + granularity - 1).Truncate(granularity)
}

// acquire has a request served in the background, and waits for the result or for the end of ctx.
func (b *Backend) acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	began := time.Now()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r, repeated, err := b.register(ctx, cancel, req)
	if err != nil {
		return locker.Lease{}, err
	}
	if repeated {
		return b.acquireAgain(ctx, r, req)
	}
	interrupted := await(ctx, r.decided)

	b.mu.Lock()
	defer b.mu.Unlock()
	decided := interrupted == nil
	endedWithoutReply := ctx.Err() != nil && r.err == nil
	switch {
	case b.finished.Has(req.ID):
		return locker.Lease{}, errWithdrawn
	case decided && r.err == nil:
		return r.grant.lease(), nil
	case decided && errors.Is(r.err, locker.ErrHeld):
		return locker.Lease{}, r.err
	case endedWithoutReply && time.Since(began) > pace.Silence:
		err = session.ErrNoReply
	default:
		err = cmp.Or(r.err, interrupted)
	}
	if r.settled() { // and it stays so, because nothing is sent after ctx has ended
		err = backend.Refused(err)
	}
	return locker.Lease{}, err
}

// register starts to serve a request, or returns the existing request with the same ID.
func (b *Backend) register(
	ctx context.Context, cancel context.CancelFunc, req locker.Request,
) (r *request, repeated bool, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	r = b.requests[req.ID]
	switch {
	case b.finished.Has(req.ID):
		return nil, false, errWithdrawn
	case r != nil && r.Key != req.Key:
		return nil, false, errors.New("the request ID is already in use for another key")
	case r != nil:
		return r, true, nil
	}
	r = &request{Request: req, key: query.KeyOf(b.opts.Prefix, req.Key), cancel: cancel, decided: make(chan struct{})}
	started := b.gate.Go(func(context.Context) { b.serve(ctx, r) })
	if !started {
		return nil, false, locker.ErrClosed
	}
	b.requests[req.ID] = r
	return r, false, nil
}

// acquireAgain handles a repeated request. It renews the first one's lease, or starts over once
// the first one has failed and is cleaned up.
func (b *Backend) acquireAgain(ctx context.Context, first *request, req locker.Request) (locker.Lease, error) {
	if err := await(ctx, first.decided); err != nil {
		return locker.Lease{}, err
	}
	if first.err == nil {
		lease, err := b.finishRenewal(ctx, b.beginRenewal(first.grant))
		if errors.Is(err, locker.ErrLost) {
			err = errWithdrawn
		}
		return lease, err
	}
	if err := first.awaitEnd(ctx); err != nil {
		return locker.Lease{}, err
	}
	return b.acquire(ctx, req)
}

// serve obtains the key and publishes the result.
func (b *Backend) serve(ctx context.Context, r *request) {
	err := b.obtain(ctx, r)
	b.mu.Lock()
	defer b.mu.Unlock()
	interrupted := err != nil && ctx.Err() != nil
	keepsReason := interrupted && r.err != nil // why it waited says more than that it was interrupted
	if !keepsReason {
		r.err = err
	}
	r.cancel = func() {} // a held lock must not retain the caller's context
	close(r.decided)
	b.forget(r)
}

// obtain tries the key once, and then waits for it in rounds.
func (b *Backend) obtain(ctx context.Context, r *request) error {
	attempt := b.tryFirst
	budget := newRetries(r.Request, time.Now())
	var stale pool.StaleSessions
	var err error
	for {
		began, wasHeld := time.Now(), errors.Is(err, locker.ErrHeld)
		err = attempt(ctx, r)
		if wasHeld || b.foundHeld(r) { // the time spent waiting for a holder was no silence
			began = time.Now()
		}
		outage.Note(ctx, began, markOutage(err))
		if err == nil || ctx.Err() != nil {
			return err
		}
		b.mu.Lock()
		r.err = err
		b.mu.Unlock()
		if errors.Is(err, locker.ErrHeld) { // the session works
			stale = pool.StaleSessions{}
		}

		wasStale := func() bool { return stale.Repeat(b.pool, err) }
		switch budget.next(err, time.Now(), outage.Known(ctx), wasStale) {
		case stepWait:
			attempt = b.wait
			if r.Shared {
				attempt = b.waitShared
			}
		case stepPauseAndRepeat:
			pace.Sleep(ctx, probeInterval)
		case stepPauseAndTry:
			pace.Sleep(ctx, probeInterval)
			attempt = b.tryFirst
		case stepTry:
			attempt = b.tryFirst
		case stepFail:
			return err
		}

		// A failed attempt may hold the key, which the next one would mistake for another holder.
		undone := r.awaitUndo(ctx)
		if err := ctx.Err(); err != nil {
			return err
		}
		if !undone {
			return fmt.Errorf("the server was unreachable for %v: %w", outage.Pause, err)
		}
	}
}

// foundHeld reports whether r's latest result is ErrHeld.
func (b *Backend) foundHeld(r *request) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return errors.Is(r.err, locker.ErrHeld)
}

// awaitUndo waits up to outage.Pause for the latest attempt's grant to end, and reports whether it has.
func (r *request) awaitUndo(ctx context.Context) bool {
	if r.grant == nil {
		return true
	}
	_ = awaitFor(ctx, r.grant.ended, outage.Pause) // the caller checks ctx
	return isClosed(r.grant.ended)
}

// settled reports whether nothing of the request is on the server. It requires b.mu.
func (r *request) settled() bool {
	mayHoldKey := r.grant != nil && !isClosed(r.grant.ended)
	mayBeQueued := r.leftQueue != nil && !isClosed(r.leftQueue)
	return !mayHoldKey && !mayBeQueued
}

// awaitEnd waits until nothing of the request is left on the server.
func (r *request) awaitEnd(ctx context.Context) error {
	err := await(ctx, r.decided)
	if err == nil && r.grant != nil {
		err = await(ctx, r.grant.ended)
	}
	if err == nil && r.leftQueue != nil {
		err = await(ctx, r.leftQueue)
	}
	return err
}

// forget drops a request if nothing of it is left on the server. It requires b.mu.
func (b *Backend) forget(r *request) {
	over := isClosed(r.decided) && r.settled()
	if over && b.requests[r.ID] == r { // a repeated request may have taken over the ID
		delete(b.requests, r.ID)
	}
}
