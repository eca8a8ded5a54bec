package locker

import (
	"context"
	"errors"
	"time"

	"github.com/google/uuid"

	"github.com/locker/locker/internal/pace"
)

// WithMinHold keeps a lock for at least d after it was granted, even if it is released earlier, so
// that schedulers whose clocks differ by less than d run a job once. An early Release returns nil
// without waiting, and a loss that is discovered later is only logged. A lost lock is not kept, nor is
// one whose process dies before Release. To run once per period, use package job.
// In [Client.DoAll], d counts from the start of the work. Zero means no minimum.
//
// If d outlasts the lease, Release asks the server to extend the lease to the end of d. If the backend
// cannot do that, the Client keeps renewing the lock, and [Client.Shutdown] waits for the renewals.
//
// After Close or the end of the process, the server keeps the lock until its last lease expires, so
// choose a TTL that is not much longer than d. Backends with [EarlyFreeDisconnect] free the lock when
// the process ends. On those, Close waits for the end of d or of the lease, whichever comes first.
func WithMinHold(d time.Duration) Option {
	return nonNegative("WithMinHold", d, func(s *settings) { s.minHold = d })
}

// minHoldRetryDivisor divides the renewal period into the delay after a failed renewal of a minimum
// hold. About 16 retries then fit into the rest of the lease.
const minHoldRetryDivisor = 8

// keepFor postpones the release of a lock that has been held for less than minHold, and reports
// whether it did. The lock is in stateReleasing, so nothing else writes l.lease.
func (l *Lock) keepFor(ctx context.Context, minHold time.Duration, renewalsStopped bool) bool {
	now := l.client.clock.Now()
	rest := minHold - l.hold.elapsed(now)
	if rest <= 0 {
		return false
	}
	until := now.Mono.Add(rest)
	// On a backend that frees a lock with its connection, Close would have to wait for a long lease.
	if l.expiresBefore(until) && renewalsStopped && !l.client.freesOnDisconnect() {
		l.lengthenLease(ctx, min(max(rest, MinTTL), MaxTTL))
	}
	l.mu.Lock()
	l.leaveQueue()
	l.mu.Unlock()
	if l.expiresBefore(until) {
		l.client.work.Go(func() {
			defer l.releaseAt(until)
			l.renewUntil(until)
		})
	} else {
		l.releaseAt(until)
	}
	return true
}

func (l *Lock) expiresBefore(t time.Time) bool { return l.expiry().Before(t) }

// lengthenLease tries to cover the rest of the minimum hold with one lease, which outlives the process.
// The lock's renewals have stopped, so nothing writes l.renewals.
func (l *Lock) lengthenLease(ctx context.Context, ttl time.Duration) {
	// A renewal in doubt could arrive after the long lease was granted, and shorten it to one TTL.
	if !l.renewals.inDoubt && l.prolong(ctx, ttl) == nil {
		return
	}
	// No earlier renewal reaches a lease with another ID. On etcd, only a new lease can have a longer TTL.
	transferer := l.client.transferer()
	if transferer == nil {
		return
	}
	to := Request{Key: l.Key(), ID: uuid.NewString(), TTL: ttl, Holder: l.Holder(), NoWait: true, NoExtend: true}
	_ = repeatTransfer(ctx, l.settings.newAttempts(0, 0), func(ctx context.Context) error { // if it fails, the caller renews
		lease, err := transferer.Transfer(ctx, l.lease, to)
		if err == nil {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.lease.ID = lease.ID
			l.updateLease(lease)
		}
		return err
	})
}

// renewUntil renews a released lock until its lease reaches the given time, the lease is lost, or the
// Client closes.
func (l *Lock) renewUntil(until time.Time) {
	period := l.lease.TTL / renewalsPerTTL
	delay := time.Until(l.lease.Start.Add(period))
	for l.expiresBefore(until) {
		if !pace.Sleep(l.client.closing, delay) {
			return
		}
		call := within(context.WithoutCancel(l.ctx), l.client.closing, period)
		err := l.prolong(call, l.lease.TTL)
		call.end()
		switch {
		case err == nil:
			delay = period
		case errors.Is(err, ErrLost), l.expiresBefore(time.Now()):
			l.settings.logger.WarnContext(l.ctx, "lock lost during its minimum hold",
				"key", l.Key(), "token", l.Token(), "error", err)
			return
		default:
			delay = period / minHoldRetryDivisor
		}
	}
}

// prolong extends the lease of a released lock to ttl from now.
func (l *Lock) prolong(ctx context.Context, ttl time.Duration) error {
	lease := l.lease
	lease.TTL = ttl
	lease, err := l.client.locker.Extend(ctx, lease)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.updateLease(lease)
	return nil
}

// releaseAt moves the lock to stateMinHold. It schedules the release for the given time, or for the
// lease's expiry if that is earlier.
func (l *Lock) releaseAt(at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.expiresBefore(at) {
		at = l.expiry()
	}
	l.state = stateMinHold
	l.scheduleCleanup(at, time.Now())
	if l.client.ctx.Err() != nil { // Close or Shutdown saw this lock before it was scheduled
		l.leaveToServer()
	}
}

// leaveToServer cancels the scheduled release of a lock in stateMinHold or stateLost, and lets the lease expire, so
// that Close need not wait. It does nothing if the release is due, or if closing the connection would
// free the lock. The caller holds l.mu.
func (l *Lock) leaveToServer() {
	due := !time.Now().Before(l.cleanAt)
	if due || l.client.freesOnDisconnect() {
		return
	}
	l.state = stateCleaning
	l.timer.Stop()
	l.client.work.Go(l.forget)
}

func (c *Client) freesOnDisconnect() bool {
	return c.locker.Capabilities().EarlyFree&EarlyFreeDisconnect != 0
}
