package locker

import (
	"time"

	"github.com/locker/locker/internal/clock"
)

// step runs each time the lock's timer fires. It ends the lock at its deadline, calls the warning,
// and starts the cleanup of an ended lock. It depends on neither the scheduler nor the backend.
func (l *Lock) step() {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.client.clock.Now()
	if l.check(now) != nil {
		if !l.cleaning && !l.cleanAt.IsZero() && !now.Mono.Before(l.cleanAt) {
			l.cleaning = true
			l.cleanUp()
		}
		return
	}
	if l.warnsIn(now) <= 0 {
		l.warned = true
		l.client.work.Go(func() { l.settings.warn(l) })
	}
	l.timer.Reset(l.untilNext(now))
}

// untilNext returns the time until step must run again. Timers stop during a suspend, so it is at
// most a third of the TTL.
func (l *Lock) untilNext(now clock.Reading) time.Duration {
	next := min(l.left(now), l.warnsIn(now), l.lease.TTL/3)
	if l.settings.maxHold > 0 {
		next = min(next, l.settings.maxHold-l.held(now))
	}
	return max(next, 0)
}

const never = MaxTTL

func (l *Lock) warnsIn(now clock.Reading) time.Duration {
	if l.settings.warn == nil || l.warned {
		return never
	}
	near := l.left(now) - l.settings.warnBefore
	if l.settings.noHeartbeat || l.failed {
		return near
	}
	return max(near, l.term().Overdue().Sub(now.Mono))
}

// renewalsFail reports whether the latest renewal has failed or is overdue.
func (l *Lock) renewalsFail() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failed || !l.settings.noHeartbeat && !time.Now().Before(l.term().Overdue())
}
