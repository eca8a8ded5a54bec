package locker

import (
	"time"

	"github.com/locker/locker/internal/clock"
)

// The margin is that of Redlock (https://redis.io/docs/latest/develop/clients/patterns/distributed-locks/).
const (
	driftDivisor = 100                  // the server's clock may run 1% faster than ours
	timerSlack   = 2 * time.Millisecond // timers and the server's expiry are only so precise
)

// checksPerTTL is how often in one TTL a lock's timer reads the clock, at least. Timers stop during
// a suspend, so this bounds how late Done is closed after one.
const checksPerTTL = 3

// never is a delay that is longer than any lease has left.
const never = MaxTTL

// validity says how long a Lock's latest lease can be relied on.
type validity struct {
	// from was read just before the call that lease.Start belongs to. Start has only the monotonic
	// clock, so a later suspend shows only against this reading.
	from clock.Reading
	// deadline is the lease's expiry, less the margin and any suspend that has been noticed.
	deadline time.Time
}

// margin returns the least time that is deducted from a lease, for clock drift and late timers.
func margin(ttl time.Duration) time.Duration { return ttl/driftDivisor + timerSlack }

// margin returns how long before its lease's expiry the lock ends.
func (l *Lock) margin() time.Duration { return max(margin(l.lease.TTL), l.settings.margin) }

// expiry returns the earliest time at which the server can expire the lease.
func (l *Lock) expiry() time.Time { return l.lease.Start.Add(l.lease.TTL) }

// left returns how much longer the lock is valid. Time spent suspended counts as elapsed.
func (l *Lock) left(now clock.Reading) time.Duration {
	return l.lease.TTL - l.margin() - l.leaseAge(now)
}

// leaseAge returns the time since the lease's Start, including any suspend.
func (l *Lock) leaseAge(now clock.Reading) time.Duration {
	return now.Since(l.lease.Start, l.validity.from)
}

// accept records the lease that a grant or a renewal returned, and moves the deadline. The call
// began at before. The caller holds l.mu.
func (l *Lock) accept(lease Lease, before, now clock.Reading) {
	if lease.Start.After(now.Mono) {
		lease.Start = before.Mono // a Start in the future must not lengthen the lease
	}
	l.updateLease(lease)

	// A backend may reply with the result of a request that was already in flight. A suspend since
	// that request shows only against the earlier reading, which is then kept.
	first := l.validity.from.Mono.IsZero()
	startedInCall := !lease.Start.Before(before.Mono)
	if first || startedInCall {
		l.validity.from = before
	}
	l.validity.deadline = l.expiry().Add(-l.margin())
	l.renewals.failed = false
	l.renewals.warned = false
	l.evidence.reset()
}

// updateLease copies the fields that a renewal may change. The caller holds l.mu.
func (l *Lock) updateLease(lease Lease) {
	l.lease.Start = lease.Start
	l.lease.TTL = lease.TTL
	l.lease.State = lease.State
}

// deductSuspend moves the deadline earlier if the machine has been suspended. The caller holds l.mu.
func (l *Lock) deductSuspend(now clock.Reading) {
	if !now.Parted(l.validity.from) {
		return
	}
	sooner := now.Mono.Add(l.left(now))
	if sooner.Before(l.validity.deadline) {
		l.validity.deadline = sooner
	}
}

// onTimer runs each time the lock's timer fires. It ends the lock at its deadline, calls the warning,
// and starts the cleanup of an ended lock. It depends on neither the scheduler nor the backend.
func (l *Lock) onTimer() {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.client.clock.Now()
	l.loseIfDue(now)
	switch l.state {
	case stateValid:
		if l.untilWarning(now) <= 0 {
			l.renewals.warned = true
			l.client.work.Go(func() { l.settings.warn(l) })
		}
		l.resetTimer()
	case stateLost, stateMinHold:
		// If the cleanup is not due yet, scheduleCleanup has set the timer for it.
		if !now.Mono.Before(l.cleanAt) {
			l.startCleanup()
		}
	}
}

// resetTimer schedules the next onTimer of a valid lock. The caller holds l.mu.
func (l *Lock) resetTimer() { l.timer.Reset(l.untilNextCheck()) }

// untilNextCheck returns the time until onTimer must check a valid lock again. It reads the
// clock itself, because a pause since the caller's reading would make the timer late by as much.
func (l *Lock) untilNextCheck() time.Duration {
	now := l.client.clock.Now()
	next := min(l.left(now), l.untilWarning(now), l.lease.TTL/checksPerTTL)
	if l.settings.maxHold > 0 {
		untilMaxHold := l.settings.maxHold - l.hold.elapsed(now)
		next = min(next, untilMaxHold)
	}
	return max(next, 0)
}

// untilWarning returns the time until the warning is due. The deadline must be near, and there must
// be a reason to doubt that a renewal will move it.
func (l *Lock) untilWarning(now clock.Reading) time.Duration {
	if l.settings.warn == nil || l.renewals.warned {
		return never
	}
	untilNear := l.left(now) - l.settings.warnBefore
	if !l.isRenewed() || l.renewals.failed {
		return untilNear
	}
	untilOverdue := l.term().Overdue().Sub(now.Mono)
	return max(untilNear, untilOverdue)
}
