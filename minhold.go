package locker

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker/internal/pace"
)

// WithMinHold keeps a lock for at least d after it was granted, even if it is released earlier, so
// that schedulers whose clocks differ by less than d run a job once. An early Release returns nil
// without waiting, and a loss that is discovered later is only logged. A lost lock is not kept, nor is
// one whose process dies before Release. To run once per period, use package job.
// In [Client.DoAll], d counts from the start of the work. Zero means no minimum.
//
// If d outlasts the lease, Release asks the server to extend the lease to the end of d. If the backend
// cannot do that, or a renewal has failed, the Client keeps renewing the lock, and
// [Client.Shutdown] waits for the renewals.
//
// After Close or the end of the process, the server keeps the lock until its last lease expires, so
// choose a TTL that is not much longer than d. Backends with [EarlyFreeDisconnect] free the lock when
// the process ends. On those, Close waits for the end of d or of the lease, whichever comes first.
func WithMinHold(d time.Duration) Option {
	return nonNegative("WithMinHold", d, func(s *settings) { s.minHold = d })
}

// keepFor postpones the release of a lock that has been held for less than minHold, and reports
// whether it did. The lock has ended, so nothing else writes l.lease. If quiet is true, its renewals
// have all returned.
func (l *Lock) keepFor(ctx context.Context, minHold time.Duration, quiet bool) bool {
	now := l.client.clock.Now()
	rest := minHold - l.held(now)
	if rest <= 0 {
		return false
	}
	until := now.Mono.Add(rest)
	// A stray renewal could arrive after a long lease was granted, and shorten it to one TTL.
	if l.expiry().Before(until) && quiet && !l.stray && !l.client.freesOnDisconnect() {
		_ = l.prolong(ctx, min(max(rest, MinTTL), MaxTTL)) // if the backend refuses, renew instead
	}
	l.mu.Lock()
	l.passTurn()
	l.mu.Unlock()
	if l.expiry().Before(until) {
		l.client.work.Go(func() { l.renewUntil(until) })
	} else {
		l.releaseAt(until)
	}
	return true
}

// renewUntil renews a released lock until its lease reaches the given time or the Client closes.
func (l *Lock) renewUntil(until time.Time) {
	defer l.releaseAt(until)
	period := l.lease.TTL / 3
	delay := time.Until(l.lease.Start.Add(period))
	for l.expiry().Before(until) && pace.Sleep(l.client.closing, delay) {
		call := within(context.WithoutCancel(l.ctx), l.client.closing, period)
		err := l.prolong(call, l.lease.TTL)
		call.end()
		switch {
		case err == nil:
			delay = period
		case errors.Is(err, ErrLost), time.Now().After(l.expiry()):
			l.settings.logger.WarnContext(l.ctx, "lock lost during its minimum hold",
				"key", l.Key(), "token", l.Token(), "error", err)
			return
		default:
			delay = period / 8
		}
	}
}

// prolong extends the lease of a released lock.
func (l *Lock) prolong(ctx context.Context, ttl time.Duration) error {
	lease := l.lease
	lease.TTL = ttl
	lease, err := l.client.locker.Extend(ctx, lease)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lease.Start, l.lease.TTL, l.lease.State = lease.Start, lease.TTL, lease.State
	return nil
}

// expiry returns the earliest time at which the server can expire the lease.
func (l *Lock) expiry() time.Time { return l.lease.Start.Add(l.lease.TTL) }

// releaseAt schedules the release for the given time, or for the lease's expiry if that is earlier.
func (l *Lock) releaseAt(at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.expiry().Before(at) {
		at = l.expiry()
	}
	l.cleanAt = at
	l.timer.Reset(time.Until(at))
	if l.client.ctx.Err() != nil { // Close or Shutdown saw this lock before it was scheduled
		l.leaveToServer()
	}
}

// inMinHold reports whether releaseAt has scheduled the release. The caller holds l.mu.
func (l *Lock) inMinHold() bool {
	return errors.Is(l.end, ErrReleased) && !l.cleanAt.IsZero() && !l.cleaning
}

// leaveToServer cancels the scheduled release and lets the lease expire, so that Close need not wait.
// It does nothing if the release is due, or if closing the connection would free the lock.
// The caller holds l.mu.
func (l *Lock) leaveToServer() {
	if due := !time.Now().Before(l.cleanAt); due || l.client.freesOnDisconnect() {
		return
	}
	l.cleaning = true
	l.timer.Stop()
	l.client.work.Go(l.gone)
}

func (c *Client) freesOnDisconnect() bool {
	return c.locker.Capabilities().EarlyFree&EarlyFreeDisconnect != 0
}
