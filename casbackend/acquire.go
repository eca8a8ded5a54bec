package casbackend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend/internal/fairness"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
)

var errFinished = errors.New("the request was released or withdrawn: retry with a new ID")

// RefusesFor implements [locker.Refuser].
func (b *Backend) RefusesFor(l locker.Locker) bool { return l == b }

// Acquire implements [locker.Locker].
func (b *Backend) Acquire(ctx context.Context, req locker.Request) (lease locker.Lease, err error) {
	req = copyRequest(req)
	err = b.callNew(ctx, "acquire", req.Key, func(ctx context.Context) error {
		if err := req.Validate(); err != nil {
			return backend.Refused(err)
		}
		if isReserved(req.Key) {
			return backend.Refused(errReserved)
		}
		a := acquisition{Backend: b, req: req, fair: b.fairness.NewCall(req.Key, req.NoWait)}
		var err error
		lease, err = a.run(ctx)
		if err != nil {
			a.fair.NoteFailure(ctx)
		}
		_, plainlyHeld := err.(*locker.HeldError) //nolint:errorlint // a plain result stays plain
		switch {
		case err == nil, plainlyHeld:
		case !a.wrote: // so the caller has nothing to withdraw
			err = backend.Refused(err)
		case errors.Is(err, locker.ErrRefused):
			err = backend.AfterWrite(err)
		}
		return err
	})
	return lease, err
}

// acquisition is the state of one Acquire.
type acquisition struct {
	*Backend
	req   locker.Request
	fair  fairness.Call // decides only when to try the key
	wrote bool          // a write has taken effect, or still may

	seen Entry // by the latest try

	lostRace bool      // its latest write has met a conflict
	beaten   time.Time // when it last found that a rival had won such a race; zero if none has
}

// Many locks are held briefly, so a waiter's first pauses are short: 1/8 and 3/8 of the poll interval.
const (
	firstPollDivisor = 8
	pollGrowth       = 3
)

// run tries the key, and pauses between tries, until the key is granted or the call fails.
func (a *acquisition) run(ctx context.Context) (locker.Lease, error) {
	w := a.startWait(a.req.Key)
	defer w.end()
	var held error // the latest refusal; nil until the call has begun to wait
	delay := a.opts.PollInterval / firstPollDivisor
	for {
		a.fair.GiveWay(ctx)
		start := time.Now()
		lease, err := a.try(ctx)
		a.fair.TryTook = time.Since(start)
		switch {
		case err == nil:
			return lease, nil
		case errors.Is(err, locker.ErrHeld) && a.req.NoWait:
			a.fair.NoteRefusal(a.seen.Token)
			return locker.Lease{}, err
		case errors.Is(err, locker.ErrHeld):
			held = err
			sleep, limit := a.fair.NextTry(ctx, a.seen.Token, delay)
			w.pause(ctx, jitter(sleep), a.seen, limit)
			delay = min(pollGrowth*sleep, a.opts.PollInterval)
		case ctx.Err() == nil: // anything but the end of a wait
			return locker.Lease{}, err
		case a.keepsLosing(err):
			return locker.Lease{}, fmt.Errorf("%w: %w", ctx.Err(), &locker.HeldError{Key: a.req.Key})
		case held == nil: // it has learned nothing about the key
			return locker.Lease{}, err
		case time.Since(start) > pace.Silence: // the wait ended while the store was silent
			return locker.Lease{}, backend.Unavailable(err)
		default: // the wait ended, and the key was held at the last try
			return locker.Lease{}, fmt.Errorf("%w: %w", ctx.Err(), held)
		}
	}
}

// keepsLosing reports whether a rival has just beaten the call, which ends with err, to the key. One that
// releases it within a round trip is never seen as its holder. The call may since have backed off for up
// to a poll, but the store must not have gone silent.
func (a *acquisition) keepsLosing(err error) bool {
	_, silent := errors.AsType[unanswered](err)
	justBeaten := !a.beaten.IsZero() && time.Since(a.beaten) <= a.opts.PollInterval+pace.Silence
	return justBeaten && !silent
}

// see records a read of the key. A conflict alone is no evidence of a rival, because a blocked record
// causes one too.
func (a *acquisition) see(e Entry) {
	grantedMeanwhile := e.Token != a.seen.Token && e.ID != "" && e.ID != a.req.ID
	if a.lostRace && grantedMeanwhile {
		a.beaten = time.Now()
	}
	a.lostRace = false
	a.seen = e
}

// try takes the key if it is free.
func (a *acquisition) try(ctx context.Context) (locker.Lease, error) {
	start := time.Now()
	req := a.req
	lease := locker.Lease{Key: req.Key, ID: req.ID, Holder: req.Holder, TTL: req.TTL}
	err := a.grantInOneStep(ctx, &lease)
	if errors.Is(err, errReadFirst) {
		err = a.update(ctx, req.Key, func(ctx context.Context, e Entry) error { return a.decide(ctx, &lease, e) })
	}
	if err == nil {
		state := lease.State.(lastWrite)
		state.grant = a.fair.NoteGrant(lease.Token, a.seen.Token, time.Since(start))
		lease.State = state
	}
	return lease, err
}

// decide grants the lease if e, which was just read, allows it.
func (a *acquisition) decide(ctx context.Context, lease *locker.Lease, e Entry) error {
	a.see(e)
	switch {
	case a.finished.Has(lease.ID): // checked after the read: see withdraw
		return errFinished
	case e.heldBy(lease.ID): // a repeated request keeps its token
		lease.Token = e.Token
		a.wrote = true
	case e.held():
		a.beaten = time.Time{} // the refusal says more
		return &locker.HeldError{Key: lease.Key, Holder: e.Holder, Remaining: e.remaining()}
	case e.Version == "" && a.prunes:
		return a.create(ctx, e)
	default:
		lease.Token = e.nextToken()
	}
	start := time.Now()
	err := a.noteAbandoned(a.grant(ctx, lease, e.Version))
	a.lostRace = errors.Is(err, ErrConflict)
	wroteNothing := a.lostRace || errors.Is(err, locker.ErrRefused)
	if !wroteNothing {
		a.wrote = true
	}
	if a.lostRace && !a.req.NoWait {
		a.fair.NoteLostRace(e.Token, time.Since(start))
	}
	return err
}

// create writes a free record for a key that has none, and returns ErrConflict to have it read. The
// token must come from that read: the key may have been used and pruned since the previous one.
func (a *acquisition) create(ctx context.Context, missing Entry) error {
	// Half a tick exceeds the tokens of an older record that an operator deleted during this tick.
	token := micros(missing.Now.Add(a.resolution / 2))
	_, err := a.put(ctx, a.req.Key, "", Record{Token: token})
	return cmp.Or(err, ErrConflict)
}

// grant writes the lease over version old. On success it updates the lease's Start and State.
func (b *Backend) grant(ctx context.Context, lease *locker.Lease, old Version) error {
	version, start, err := b.timedPut(ctx, lease.Key, old, recordOf(*lease))
	if err == nil {
		noteWrite(lease, version, start)
	}
	return err
}
