package pgbackend

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/pgbackend/internal/pool"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/wire"
)

// step is what obtain does after an attempt has failed.
type step int

const (
	stepFail           step = iota // return the error
	stepWait                       // wait for the holder
	stepTry                        // start over at once
	stepPauseAndTry                // start over after probeInterval
	stepPauseAndRepeat             // make the same attempt after probeInterval
)

// retries holds the budgets of one request. The first row that applies decides:
//
//	the attempt found          the request goes on
//	a holder                   without a limit, unless it is a single try
//	a locked sequence          for a tenth of its TTL, to sit out a migration
//	a session that has ended   until a new session has failed too
//	no reply                   for outage.Pause, unless the outage is known
//	a passing failure          maxRepeats times
type retries struct {
	noWait      bool
	patience    time.Duration // with a locked sequence
	healthy     time.Time     // when the server last gave a normal reply
	failures    int           // since then
	silentSince time.Time     // the start of a run of attempts that have timed out, or zero
}

// newRetries starts the silence now, because the first attempt may use up the patience by itself.
func newRetries(req locker.Request, now time.Time) retries {
	return retries{noWait: req.NoWait, patience: req.TTL / 10, healthy: now, silentSince: now}
}

// next charges an attempt's error to the budgets, and returns what follows. WasStale reports whether the
// attempt's session had ended unnoticed. That has a budget of its own, so next asks only if it must.
func (r *retries) next(err error, now time.Time, outageKnown bool, wasStale func() bool) step {
	silent := isSilence(err)
	if !silent {
		r.silentSince = time.Time{}
	} else if r.silentSince.IsZero() {
		r.silentSince = now
	}
	mayBePaused := silent && now.Sub(r.silentSince) < outage.Pause && !outageKnown
	sequenceLocked := pgerr.Code(err) == wire.LockNotAvailable
	switch {
	case errors.Is(err, locker.ErrHeld) && !r.noWait:
		r.failures = 0
		r.healthy = now
		return stepWait
	case sequenceLocked && now.Sub(r.healthy) < r.patience:
		return stepPauseAndRepeat
	case wasStale():
		return stepTry
	case mayBePaused:
		return stepPauseAndTry
	case r.failures < repeats(err):
		r.failures++
		return stepTry
	}
	return stepFail
}

// isSilence reports whether an attempt has failed for lack of a reply.
func isSilence(err error) bool {
	return errors.Is(err, session.ErrNoReply) || errors.Is(err, context.DeadlineExceeded)
}

// isDialError reports whether an attempt has failed because no session could be opened.
func isDialError(err error) bool {
	_, ok := errors.AsType[pool.DialError](err)
	return ok
}

// maxRepeats allows for several failures in a row: each session finds a new sequence by itself, and
// the cancellation of a wait can arrive late and hit another statement.
const maxRepeats = 5

// repeats returns how often an attempt is repeated at once after err.
func repeats(err error) int {
	switch {
	case isDialError(err), errors.Is(err, wire.ErrEnded):
		return 0
	case errors.Is(err, errTokenSource), pgerr.Code(err) == wire.QueryCanceled:
		return maxRepeats
	}
	return 0
}
