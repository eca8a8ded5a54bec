package locker

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/renewal"
)

// renewer sends the requests that a Client's scheduler asks for, and applies their results to the
// locks. Nothing calls the scheduler while it holds a Lock's mutex, so an expiry never waits for it.
type renewer struct {
	*renewal.Scheduler[*Lock]
	client  *Client
	batches BatchExtender // nil if each lease needs its own call
	shards  Sharder       // nil if all leases are on one shard

	reporting atomic.Int32 // goroutines that are passing results to an observer or logger
}

// maxReporting bounds the goroutines that a blocked observer or logger can accumulate.
const maxReporting = 1024

func newRenewer(c *Client) *renewer {
	r, limit := &renewer{client: c}, 1
	if b, ok := c.locker.(BatchExtender); ok { // not As: a batch would bypass a wrapper's Extend
		r.batches, limit = b, b.BatchLimit(c.locker)
	}
	r.shards, _ = As[Sharder](c.locker)
	r.Scheduler = renewal.New(limit, func(req *renewal.Request[*Lock]) {
		c.work.Go(func() { _ = r.send(req) }) // safe, because the locks themselves are still counted
	})
	return r
}

// shard must not be called with a Lock's mutex held, because a backend may hold its own while it
// calls Request.Lost.
func (r *renewer) shard(lease Lease) string {
	if r.shards == nil {
		return ""
	}
	return r.shards.Shard(lease)
}

// attempt is one lock's part of a request.
type attempt struct {
	lock     *Lock
	deadline time.Time     // in force when the attempt began; a later reply does not count
	late     time.Duration // how long the renewal had been due
	fresh    Lease
	shard    string // of fresh
	err      error
	outcome  renewal.Outcome
}

// send performs req and returns the error of its first lock.
func (r *renewer) send(req *renewal.Request[*Lock]) error {
	attempts := make([]attempt, len(req.Values))
	valid, leases := make([]*attempt, 0, len(attempts)), make([]Lease, 0, len(attempts))
	before := r.client.clock.Now()
	var last time.Time
	for i, l := range req.Values {
		a := &attempts[i]
		if lease := l.beginAttempt(a, before); a.err == nil {
			valid, leases = append(valid, a), append(leases, lease)
			if a.deadline.After(last) {
				last = a.deadline
			}
		}
	}
	ctx, cancel := context.WithDeadline(req.Context, last)
	r.extend(ctx, leases, valid)
	after, interrupted := r.client.clock.Now(), ctx.Err()
	cancel()

	results := make([]renewal.Result, len(attempts))
	for i := range attempts {
		a := &attempts[i]
		if a.err == nil {
			a.shard = r.shard(a.fresh)
		}
		results[i].Term = a.lock.endAttempt(a, interrupted, before, after)
		results[i].Outcome = a.outcome
	}
	r.Finish(req, results) // first, so that a slow observer or logger does not hold up renewals

	defer r.reporting.Add(-1)
	if r.reporting.Add(1) > maxReporting {
		return attempts[0].err
	}
	if req.Behind > 0 {
		req.Values[0].settings.logger.WarnContext(ctx,
			"renewals are falling behind; hold fewer locks, raise the TTL or check the server", "late", req.Behind)
	}
	for _, a := range valid {
		l := a.lock
		if !errors.Is(interrupted, context.Canceled) && !errors.Is(a.err, ErrReleased) {
			l.observe(Event{Kind: EventRenew, Duration: after.Mono.Sub(before.Mono), Late: a.late, Err: a.err})
		}
		if a.outcome == renewal.Failed {
			l.settings.logger.WarnContext(ctx, "renewal failed", "key", l.Key(), "token", l.Token(), "deadline", a.deadline, "error", a.err)
		}
	}
	return attempts[0].err
}

// extend calls the backend and stores each lease's result in its attempt.
func (r *renewer) extend(ctx context.Context, leases []Lease, attempts []*attempt) {
	switch len(leases) {
	case 0:
	case 1:
		attempts[0].fresh, attempts[0].err = r.client.locker.Extend(ctx, leases[0])
	default:
		results := r.batches.ExtendBatch(ctx, leases)
		for i, a := range attempts {
			if len(results) == len(leases) {
				a.fresh, a.err = results[i].Lease, results[i].Err
			} else {
				a.err = fmt.Errorf("ExtendBatch returned %d results for %d leases", len(results), len(leases))
			}
		}
	}
}

// beginAttempt returns the lease to renew. It sets a.err if the lock has ended.
func (l *Lock) beginAttempt(a *attempt, now clock.Reading) Lease {
	l.mu.Lock()
	defer l.mu.Unlock()
	a.lock, a.err = l, l.check(now)
	a.deadline = l.deadline
	if term := l.term(); term.Interval > 0 {
		a.late = max(now.Mono.Sub(term.Start)-term.Interval, 0)
	}
	return l.lease
}

// endAttempt applies the backend's result to the lock, sets a.err and a.outcome, and returns the
// lock's term. Interrupted is the error of the call's context.
func (l *Lock) endAttempt(a *attempt, interrupted error, before, after clock.Reading) renewal.Term {
	if interrupted == nil && !after.Mono.Before(a.deadline) {
		interrupted = context.DeadlineExceeded
	}
	if a.err == nil {
		a.err = interrupted
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stray = l.stray || a.err != nil
	switch {
	case l.check(l.client.clock.Now()) != nil: // even a successful renewal cannot revive an ended lock
	case errors.Is(a.err, ErrLost):
		a.outcome = renewal.Lost
		l.lose(ReasonTaken, after)
	case a.err == nil && after.Parted(before):
		a.outcome, a.err = renewal.Repeat, errSuspended
	case a.err == nil:
		a.outcome = renewal.Renewed
		if a.fresh.Start.After(l.lease.Start) {
			l.shard = a.shard
			l.accept(a.fresh, before, after)
		}
	case interrupted == nil && !before.Mono.Before(l.lease.Start): // no later attempt has succeeded
		a.outcome, l.failed = renewal.Failed, true
	}
	if end := l.check(after); end != nil {
		a.err = end
	} else {
		l.timer.Reset(l.untilNext(after))
	}
	return l.term()
}

// term describes the current lease to the scheduler. The caller holds l.mu.
func (l *Lock) term() renewal.Term {
	t := renewal.Term{Start: l.lease.Start, Deadline: l.deadline, Shard: l.shard}
	t.Period = max(l.lease.TTL-l.settings.margin, MinTTL) / 3
	switch h := l.settings.heartbeat; {
	case l.settings.noHeartbeat:
	case h > 0 && h < l.lease.TTL:
		t.Interval = h
	default:
		t.Interval = t.Period
	}
	return t
}

// Extend renews the lock now, in addition to any automatic renewal. If the lock was lost or
// released, the error matches [ErrLost]. After any other error, the lock keeps its previous
// deadline.
func (l *Lock) Extend(ctx context.Context) error {
	err := ctx.Err()
	if err != nil {
		return &Error{Op: "extend", Key: l.lease.Key, Err: err}
	}
	for range 2 { // retry once after a suspend
		req := l.client.renewer.Begin(ctx, &l.entry)
		if req == nil { // the lock has ended
			break
		}
		if err = l.client.renewer.send(req); err == nil {
			return nil
		}
		if !errors.Is(err, errSuspended) {
			break
		}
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
