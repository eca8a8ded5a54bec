package casbackend

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/pace"
)

// ErrTransient is matched by a Store's error if the next request may well succeed, as after a reset
// connection or a reply of 503. If Put fails with it, the Backend reads the key to learn the outcome,
// and writes again if necessary. A Store repeats its own reads, with [Limiter.Repeat].
var ErrTransient = errors.New("casbackend: transient error")

// repeatPauses precede the second and the third try. They are short, because the locker.Client is the
// layer that backs off, and a real outage must fail a call promptly.
var repeatPauses = [...]time.Duration{10 * time.Millisecond, 100 * time.Millisecond}

// repeatBudget is the most that an outage adds to a Backend's reads, and to its writes. It lets every
// request that a Limiter has in flight fail twice.
const repeatBudget = 2 * (updatePlaces + otherPlaces)

// repeater repeats calls after transient errors. Each repeat draws on a budget, which only calls that
// reach the store refill. The zero value has a full budget.
type repeater struct {
	mu    sync.Mutex
	spent int
}

// replaceableKey has the value true in the context of a first try that can be repeated.
type replaceableKey struct{}

// persistent is a transient error that an enclosing repeater must not repeat again.
type persistent struct{ error }

func (p persistent) Unwrap() error { return p.error }

// do calls try, and calls it again after each of repeatPauses while the error is transient.
func (r *repeater) do(ctx context.Context, try func(context.Context) error) error {
	for repeats := 0; ; repeats++ {
		replaceable := repeats == 0 && r.hasBudget()
		err := try(context.WithValue(ctx, replaceableKey{}, replaceable))
		if !errors.Is(err, ErrTransient) {
			reachedStore := ctx.Err() == nil && !errors.Is(err, locker.ErrUnavailable)
			if reachedStore {
				r.refill()
			}
			return err
		}
		_, repeatedBelow := errors.AsType[persistent](err)
		wasLastTry := repeats == len(repeatPauses) || outage.Known(ctx)
		if repeatedBelow || wasLastTry {
			return persistent{err}
		}
		withinBudget := r.draw()
		if !withinBudget {
			return persistent{err}
		}
		if !pace.Sleep(ctx, jitter(repeatPauses[repeats])) {
			return persistent{err}
		}
	}
}

func (r *repeater) hasBudget() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.spent < repeatBudget
}

// draw spends one repeat of the budget, and reports whether there was one.
func (r *repeater) draw() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.spent == repeatBudget {
		return false
	}
	r.spent++
	return true
}

// refill pays for all repeats of one call, so that a store that keeps serving never runs out.
func (r *repeater) refill() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.spent = max(0, r.spent-len(repeatPauses))
}

// Repeat calls try, and promptly calls it again if the error matches [ErrTransient], up to three times
// in all. During an outage it soon stops repeating. Use it around [Send] for a read, and not for a Put,
// which could report a conflict with itself.
func (l *Limiter) Repeat(ctx context.Context, try func(context.Context) error) error {
	return l.repeats.do(ctx, try)
}
