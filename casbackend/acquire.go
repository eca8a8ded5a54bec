package casbackend

import (
	"cmp"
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

// RefusesFor implements [locker.Refuser].
func (b *Backend) RefusesFor(l locker.Locker) bool { return l == b }

// Acquire implements [locker.Locker].
func (b *Backend) Acquire(ctx context.Context, req locker.Request) (lease locker.Lease, err error) {
	err = b.call(ctx, "acquire", req.Key, func(ctx context.Context) error {
		if err := req.Validate(); err != nil {
			return backend.Refused(err)
		}
		if isReserved(req.Key) {
			return backend.Refused(errReserved)
		}
		a := acquisition{Backend: b, req: req}
		var err error
		lease, err = a.run(ctx)
		if _, held := err.(*locker.HeldError); err != nil && !held && !a.wrote { //nolint:errorlint // a plain result stays plain
			err = backend.Refused(err)
		}
		return err
	})
	return lease, err
}

// acquisition is the state of one Acquire.
type acquisition struct {
	*Backend
	req     locker.Request
	seen    Entry // by the latest read
	yielded bool
	wrote   bool // a write has taken effect, or still may
}

func (a *acquisition) run(ctx context.Context) (locker.Lease, error) {
	poll := a.opts.PollInterval
	w := a.startWait(a.req.Key)
	defer w.end()
	var held error // the result of the previous poll
	for delay := poll / 8; ; delay = min(3*delay, poll) {
		start := time.Now()
		lease, err := a.try(ctx)
		switch {
		case err == nil:
			return lease, nil
		case errors.Is(err, errYield):
			a.yielded = true
			w.pause(ctx, poll, a.seen, nil)
		case errors.Is(err, locker.ErrHeld) && !a.req.NoWait:
			held = err
			w.pause(ctx, jitter(delay), a.seen, w.released)
		case held == nil || ctx.Err() == nil:
			return locker.Lease{}, err
		case time.Since(start) > slowReply:
			return locker.Lease{}, backend.Unavailable(err)
		default:
			return locker.Lease{}, fmt.Errorf("%w: %w", ctx.Err(), held)
		}
	}
}

// try takes the key if it is free.
func (a *acquisition) try(ctx context.Context) (locker.Lease, error) {
	req, canYield := a.req, a.hasTimeToYield(ctx, a.req)
	lease := locker.Lease{Key: req.Key, ID: req.ID, Holder: req.Holder, TTL: req.TTL}
	err := a.update(ctx, req.Key, func(ctx context.Context, e Entry) error {
		a.seen = e
		mustYield := !a.yielded && a.turnIsOver(e)
		_, yielding := a.yielding.Load(e.ID)
		switch {
		case a.finished.Has(req.ID): // checked after the read: see withdraw
			return errFinished
		case e.heldBy(req.ID): // a repeated request keeps its token
			lease.Token, a.wrote = e.Token, true
		case e.held(), yielding:
			return &locker.HeldError{Key: req.Key, Holder: e.Holder, Remaining: e.remaining()}
		case e.Version == "" && a.prunes:
			return a.create(ctx, e)
		case mustYield && canYield:
			return errYield
		default:
			lease.Token = e.nextToken()
		}
		lease.State = lastWrite{owesYield: mustYield}
		err := a.grant(ctx, &lease, e.Version)
		a.wrote = a.wrote || !errors.Is(err, ErrConflict) && !errors.Is(err, locker.ErrRefused)
		return err
	})
	return lease, err
}

// create writes a free record for a key that has none, and returns ErrConflict to have it read. The
// token must come from that read: the key may have been used and pruned since the previous one.
func (a *acquisition) create(ctx context.Context, missing Entry) error {
	// Half a tick exceeds the tokens of an older record that an operator deleted during this tick.
	_, err := a.put(ctx, a.req.Key, "", Record{Token: micros(missing.Now.Add(a.resolution / 2))})
	return cmp.Or(err, ErrConflict)
}

// grant writes the lease over version old. On success it updates the lease's Start and State.
func (b *Backend) grant(ctx context.Context, lease *locker.Lease, old Version) error {
	start := time.Now()
	version, err := b.put(ctx, lease.Key, old, recordOf(*lease))
	if err == nil {
		noteWrite(lease, version, start)
	}
	return err
}
