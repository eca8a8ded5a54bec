package redisbackend

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/hint"
	"github.com/locker/locker/redisbackend/internal/notify"
	"github.com/locker/locker/redisbackend/internal/redlock"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
	"github.com/locker/locker/redisbackend/internal/waiting"
)

// fastPollTime is how long a waiter polls quickly after it has missed a wake-up and lost its position.
const fastPollTime = 5 * time.Second

// RefusesFor implements [locker.Refuser].
func (b *Backend) RefusesFor(l locker.Locker) bool { return l == b }

// Acquire implements [locker.Locker].
func (b *Backend) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if err := b.core.admit(ctx, req); err != nil {
		return locker.Lease{}, err
	}
	var wake chan struct{}
	if !req.NoWait {
		wake = make(chan struct{}, 1)
	}
	w := waiter{backend: b, req: req, offer: offer{window: b.windowFor(ctx, req)}}
	b.hub.Add(req.ID, notify.Watcher{Wake: wake, Handoff: &w.offer.notice, Lost: req.Lost})
	w.deadline, _ = ctx.Deadline()
	loop := waiting.Loop{
		Poll: w.poll, Wake: wake, Closed: b.core.gate.Context().Done(),
		Quorum: 1, Failover: b.router.Failover().Automatic,
	}
	var out waiting.Outcome
	err := b.core.outages.Do(ctx, func(ctx context.Context) (err error) {
		out, err = loop.Run(ctx)
		return err
	})
	if err != nil {
		b.hub.Remove(req.ID)
		if out.InDoubt {
			b.inDoubt.Add(req.ID)
		}
		pending := out.InDoubt || w.queued
		return locker.Lease{}, b.core.acquireError(ctx, req, err, pending)
	}
	out.Lease.State = &grant{owner: b.core, shared: req.Shared, inDoubt: out.InDoubt}
	b.hub.Granted(out.Lease)
	return out.Lease, nil
}

// waiter is the state that the polls of one Acquire share.
type waiter struct {
	backend  *Backend
	req      locker.Request
	deadline time.Time // of the Acquire; zero if it has none
	queued   bool      // it has had a position in the queue
	requeued time.Time // when it last found that it had lost its position
	offer    offer
}

// poll asks the server for the lock once, unless a release has granted it. It is the [waiting.Loop]'s Poll.
func (w *waiter) poll(ctx context.Context, mode script.Mode) (waiting.Outcome, error) {
	if lease, ok := w.offer.accept(w.req); ok {
		return waiting.Outcome{Lease: lease}, nil
	}
	b := w.backend
	res, err := b.do(ctx, b.core.store.Offer(w.req, mode, b.recovery.forKey(w.req.Key), w.offer.window))
	w.offer.note(res)
	switch {
	case err != nil:
		return waiting.Outcome{InDoubt: res.InDoubt}, err
	case res.Status == script.Finished:
		return waiting.Outcome{InDoubt: res.InDoubt}, waiting.ErrFinished
	case res.Status == script.OK:
		return waiting.Outcome{Lease: script.Lease(w.req, res.Token, res.Sent), InDoubt: res.InDoubt}, nil
	case res.Status == script.Recovering:
		w.queued = mode != script.Once
		return w.postponed(ctx, res), nil
	case res.Status == script.Queued && mode == script.Poll: // it was queued before, so it had lost its position
		w.requeued = time.Now()
	}
	w.queued = mode != script.Once
	delay := waiting.Delay(res.Remaining, res.Position)
	missedWakeUp := time.Since(w.requeued) < fastPollTime
	if !b.getsWakeUps() || missedWakeUp {
		delay = min(delay, waiting.FastPoll)
	}
	held := &locker.HeldError{Key: w.req.Key, Holder: res.Label, Remaining: res.Remaining}
	return waiting.Outcome{Refusal: held, Delay: delay, InDoubt: res.InDoubt}, nil
}

func (b *Backend) getsWakeUps() bool { return b.core.caps.Notifies && !b.hub.Refused() }

// postponed returns the outcome of a poll that a recovering server has refused. Nobody is known to hold
// the key, so even a request that does not wait for a holder polls again.
func (w *waiter) postponed(ctx context.Context, res transport.Result) waiting.Outcome {
	out := waiting.Outcome{
		Refusal: w.backend.recovery.refusal(ctx, res.Remaining), Verdict: waiting.Undecided,
		Delay: waiting.Delay(res.Remaining, res.Position), InDoubt: res.InDoubt,
	}
	if !endsBy(res.Remaining, w.deadline) {
		out.Refusal = hint.PastDeadline{Err: out.Refusal}
		out.Verdict = waiting.Hopeless
	}
	return out
}

// RefusesFor implements [locker.Refuser].
func (r *Redlock) RefusesFor(l locker.Locker) bool { return l == r }

// Acquire implements [locker.Locker].
func (r *Redlock) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if err := r.core.admit(ctx, req); err != nil {
		return locker.Lease{}, err
	}
	fastPoll := !r.core.caps.Notifies
	var lease locker.Lease
	var claim *redlock.Claim
	err := r.core.outages.Do(ctx, func(ctx context.Context) (err error) {
		lease, claim, err = r.group.Acquire(ctx, req, fastPoll)
		return err
	})
	if err != nil {
		return locker.Lease{}, r.core.acquireError(ctx, req, err, claim.Pending())
	}
	lease.State = &grant{owner: r.core, claim: claim}
	return lease, nil
}

// admit refuses a request that must not be sent.
func (c *core) admit(ctx context.Context, req locker.Request) error {
	if err := cmp.Or(ctx.Err(), c.gate.Context().Err(), req.Validate()); err != nil {
		return c.acquireError(ctx, req, err, false)
	}
	return nil
}

// acquireError marks err as a refusal, unless something is pending that the caller must withdraw.
func (c *core) acquireError(ctx context.Context, req locker.Request, err error, pending bool) error {
	if !pending && !errors.Is(err, locker.ErrHeld) {
		err = backend.Refused(err)
	}
	return c.wrap(ctx, "acquire", req.Key, err)
}
