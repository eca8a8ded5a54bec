package casbackend

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// slowReply is how long a poll may be outstanding before a wait that ends reports an outage.
const slowReply = time.Second

var errFinished = errors.New("the request was released or withdrawn: retry with a new ID")

// Acquire implements [locker.Locker].
func (b *Backend) Acquire(ctx context.Context, req locker.Request) (lease locker.Lease, err error) {
	err = b.call(ctx, "acquire", req.Key, func(ctx context.Context) (err error) {
		if err = req.Validate(); err == nil {
			lease, err = b.acquire(ctx, req)
		}
		return err
	})
	return lease, err
}

func (b *Backend) acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	released := b.waiters.add(req.Key)
	defer b.waiters.remove(req.Key, released)
	var held error // the result of the previous poll
	mayYield := !req.NoWait
	for {
		start := time.Now()
		lease, seen, err := b.tryAcquire(ctx, req, mayYield && b.hasTimeToYield(ctx))
		switch {
		case err == nil:
			return lease, nil
		case errors.Is(err, errYield):
			mayYield = false
			b.pause(ctx, req.Key, seen, nil)
		case errors.Is(err, locker.ErrHeld) && !req.NoWait:
			held = err
			b.pause(ctx, req.Key, seen, released)
		case held == nil || ctx.Err() == nil:
			return locker.Lease{}, err
		case time.Since(start) > slowReply:
			return locker.Lease{}, backend.Unavailable(err)
		default:
			return locker.Lease{}, fmt.Errorf("%w: %w", ctx.Err(), held)
		}
	}
}

// tryAcquire takes the key if it is free. It also returns the version that it read.
func (b *Backend) tryAcquire(
	ctx context.Context, req locker.Request, mayYield bool,
) (lease locker.Lease, seen Version, err error) {
	lease = locker.Lease{Key: req.Key, ID: req.ID, Holder: req.Holder, TTL: req.TTL}
	err = b.update(ctx, req.Key, func(ctx context.Context, e Entry) error {
		seen = e.Version
		switch {
		case b.finished.Has(req.ID): // checked after the read: see withdraw
			return errFinished
		case e.heldBy(req.ID): // a repeated request keeps its token
			lease.Token = e.Token
		case e.held():
			return &locker.HeldError{Key: req.Key, Holder: e.Holder, Remaining: e.remaining()}
		case mayYield && b.turnIsOver(e):
			return errYield
		default:
			lease.Token = e.nextToken()
		}
		return b.grant(ctx, &lease, e.Version)
	})
	return lease, seen, err
}

// grant writes the lease over version old. On success it updates the lease's Start and State.
func (b *Backend) grant(ctx context.Context, lease *locker.Lease, old Version) error {
	rec := Record{ID: lease.ID, Holder: lease.Holder, Token: lease.Token, TTL: lease.TTL}
	start := time.Now()
	version, err := b.store.Put(ctx, lease.Key, old, rec)
	if err == nil {
		lease.Start, lease.State = start, lastWrite{version: version, expires: start.Add(lease.TTL)}
	}
	return err
}
