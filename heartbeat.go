package locker

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/locker/locker/internal/clock"
)

// maxTries limits the automatic renewals that one lock has in flight.
const maxTries = 8

// step runs in its own goroutine each time the lock's timer fires. It handles whatever is due
// (expiry, cleanup, the warning or one renewal) and resets the timer.
func (l *Lock) step() {
	l.mu.Lock()
	now := l.client.clock.Now()
	if l.check(now) != nil {
		clean := !l.cleaning && !l.cleanAt.IsZero() && !now.Mono.Before(l.cleanAt)
		l.cleaning = l.cleaning || clean
		l.mu.Unlock()
		if clean {
			l.cleanUp()
		}
		return
	}
	if l.warnsIn(now) <= 0 {
		l.warned = true
		l.client.work.Go(func() { l.settings.warn(l) })
	}
	renew := false
	if l.renewsIn(now) <= 0 {
		l.failing = l.failing || l.asked // the previous renewal is overdue
		l.asked = true
		l.nextTry = now.Mono.Add(l.patience(now))
		if renew = l.beats < maxTries; renew { // calls of Extend do not count: they may give up early
			l.tries++
			l.beats++
			l.client.work.Add(1) // safe, because the lock itself is still counted
		}
	}
	l.timer.Reset(l.untilNext(now))
	ctx := l.renewals
	l.mu.Unlock()
	if renew {
		defer l.client.work.Done()
		_ = l.renew(ctx, true) // renew records the result in l
	}
}

// patience returns how long to wait for a reply before starting another renewal. The interval
// shrinks toward the deadline, because an outage may end just before it, but stays long enough for
// the remaining attempts to last until then.
func (l *Lock) patience(now clock.Reading) time.Duration {
	left := l.left(now)
	return max(l.every()/8, min(l.every()/2, left/3), left/time.Duration(max(maxTries-l.beats, 1)))
}

// untilNext returns the time until step must run again. Timers stop during a suspend, so it is at
// most a third of the TTL.
func (l *Lock) untilNext(now clock.Reading) time.Duration {
	next := min(l.left(now), l.renewsIn(now), l.warnsIn(now), l.lease.TTL/3)
	if l.settings.maxHold > 0 {
		next = min(next, l.settings.maxHold-l.held(now))
	}
	return max(next, 0)
}

const never = MaxTTL

func (l *Lock) renewsIn(now clock.Reading) time.Duration {
	if l.settings.noHeartbeat {
		return never
	}
	return l.nextTry.Sub(now.Mono)
}

func (l *Lock) warnsIn(now clock.Reading) time.Duration {
	if l.settings.warn == nil || l.warned || !l.failing && !l.settings.noHeartbeat {
		return never
	}
	return l.left(now) - l.settings.warnBefore
}

// renew makes one renewal attempt, which the caller has counted in l.tries. A new attempt does not
// cancel earlier ones. Each may succeed until the deadline in force when it began, and extends the
// lease from the time it was sent.
func (l *Lock) renew(ctx context.Context, beat bool) error {
	l.mu.Lock()
	lease, deadline := l.lease, l.deadline
	l.mu.Unlock()
	ctx, cancel := context.WithDeadline(ctx, deadline)
	before := l.client.clock.Now()
	fresh, err := l.client.locker.Extend(ctx, lease)
	after := l.client.clock.Now()
	if err == nil {
		err = ctx.Err() // ignore a reply that arrives after the deadline
	}
	over := ctx.Err() != nil
	canceled := errors.Is(ctx.Err(), context.Canceled)
	cancel()

	if beat {
		l.mu.Lock()
		l.beats--
		l.mu.Unlock()
	}
	err, failed := l.renewed(fresh, err, over, before, after)
	if !canceled {
		l.observe(Event{Kind: EventRenew, Duration: after.Mono.Sub(before.Mono), Err: err})
	}
	if failed {
		l.settings.logger.WarnContext(ctx, "renewal failed", "key", lease.Key, "token", lease.Token, "deadline", deadline, "error", err)
	}
	return err
}

// renewed records the result of a renewal. It returns the error for the caller, and reports whether
// the server or the network failed.
func (l *Lock) renewed(fresh Lease, err error, over bool, before, after clock.Reading) (_ error, failed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stray = l.stray || err != nil
	if l.tries--; l.tries == 0 && l.idle != nil {
		close(l.idle)
		l.idle = nil
	}
	if end := l.check(after); end != nil {
		return end, false // even a successful renewal cannot revive an ended lock
	}
	switch {
	case errors.Is(err, ErrLost):
		l.lose(ReasonTaken, after)
		return l.end, false
	case err == nil && after.Parted(before):
		err = errSuspended
		l.nextTry = after.Mono
	case err == nil && fresh.Start.After(l.lease.Start):
		l.accept(fresh, before, after)
		if end := l.check(after); end != nil {
			return end, false
		}
	case err == nil, over, before.Mono.Before(l.lease.Start):
		// The caller gave up or a later attempt succeeded, so this result says nothing about the
		// server. It does make room for an attempt that was postponed because too many were in
		// flight.
		if next := after.Mono.Add(l.patience(after)); l.asked && next.Before(l.nextTry) {
			l.nextTry = next
		}
	default:
		l.failing = true
		most := min(l.every()/2, max(l.every()/16, l.left(after)/6)) // an outage may end shortly before the deadline
		l.nextTry = after.Mono.Add(backoff(l.every()/16, most, l.failures))
		l.failures++
		failed = true
	}
	l.timer.Reset(l.untilNext(after))
	return err, failed
}

// renewalsFail reports whether the latest renewal has failed or is overdue.
func (l *Lock) renewalsFail() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failing
}

// backoff returns a delay that doubles with each failure from least to most, with 50% jitter so
// that clients do not retry in step.
func backoff(least, most time.Duration, failures int) time.Duration {
	d := min(least<<min(failures, 8), most)
	return d/2 + rand.N(d+1)
}
