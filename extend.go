package locker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/renewal"
)

// Extend renews the lock now, in addition to any automatic renewal. If the lock was lost or
// released, the error matches [ErrLost]. After any other error, the lock keeps its previous
// deadline.
//
// Within ctx and the lock's deadline, Extend gets through a server that is unavailable for a second,
// or silent for ten. If all of the Client's calls have already failed for longer, it makes a single
// attempt. So on a dead shard of a Redis Cluster, each call takes ten seconds while other shards reply.
// A silent server can keep it waiting until the lock expires, so limit ctx if the work needs time to stop.
func (l *Lock) Extend(ctx context.Context) error {
	err := ctx.Err()
	if err != nil {
		return &Error{Op: "extend", Key: l.lease.Key, Err: err}
	}
	err = l.extendThroughOutage(ctx)
	if err == nil {
		return nil
	}
	switch end := l.Err(); {
	case errors.Is(end, ErrReleased):
		return fmt.Errorf("%w: %w", end, ErrLost)
	case end != nil:
		return end
	}
	if _, wrapped := errors.AsType[*Error](err); !wrapped {
		err = &Error{Op: "extend", Key: l.lease.Key, Backend: l.client.backend(), Err: err}
	}
	return err
}

// extendThroughOutage repeats a renewal for as long as its failure may be a routine event. It logs a
// failure only if it gives up.
func (l *Lock) extendThroughOutage(ctx context.Context) error {
	began := time.Now()
	a := l.extendOnce(ctx)
	if a.outcome != renewal.Failed {
		return a.err
	}
	began = l.client.downtime.beganBy(began)
	held, stop := l.Bind(ctx)
	defer stop()
	for failures := 0; a.mayBeRoutine(began) && pause(held, failures); failures++ {
		next := l.extendOnce(ctx)
		if next.err != nil && ctx.Err() != nil {
			break // the earlier error has the cause
		}
		if next.outcome != renewal.Failed {
			return next.err
		}
		a = next
	}
	a.logFailure(ctx)
	if ctx.Err() == nil {
		return a.err
	}
	cause := a.err
	if outer, ok := cause.(*Error); ok { //nolint:errorlint // Extend makes *Error outermost again
		cause = outer.Err
	}
	return fmt.Errorf("%w: %w", ctx.Err(), cause)
}

// mayBeRoutine reports whether a failed attempt has met an outage that is still short enough to be a
// routine event.
func (a *renewalAttempt) mayBeRoutine(outageBegan time.Time) bool {
	if !errors.Is(markOutage(a.err), ErrUnavailable) {
		return false
	}
	if silent := a.took > pace.Silence; silent {
		return time.Since(outageBegan) < pace.Pause
	}
	sentAfter := time.Since(outageBegan) - a.took
	return sentAfter < pace.Restart
}

// extendOnce makes one attempt, or two if the machine was suspended during the first.
func (l *Lock) extendOnce(ctx context.Context) (a renewalAttempt) {
	for range 2 {
		req := l.client.renewer.Begin(ctx, &l.entry)
		if req == nil {
			return renewalAttempt{err: ErrLost} // Extend says how the lock has ended
		}
		a = l.client.renewer.send(req)
		if !errors.Is(a.err, errSuspended) {
			break
		}
	}
	return a
}
