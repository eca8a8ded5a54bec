package locker

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/renewal"
)

// Lock is an acquired lock. It is valid until its deadline, which each renewal moves forward, and
// it ends when it is released or lost. A held Lock uses a timer but no goroutine. It is safe for
// concurrent use.
type Lock struct {
	client   *Client
	settings *settings
	ctx      context.Context // canceled when the lock ends, with the cause
	cancel   context.CancelCauseFunc
	key      string // as the caller named it, without a slot
	slot     int
	entry    renewal.Entry[*Lock] // belongs to the Client's scheduler

	mu       sync.Mutex
	lease    Lease         // the latest; Key, ID, Holder and Token are fixed after the grant
	shard    string        // of the latest lease; see Sharder
	from     clock.Reading // read just before the call that lease.Start belongs to
	granted  clock.Reading // the start of the minimum and maximum hold
	acquired time.Time     // when the grant arrived
	deadline time.Time
	timer    *time.Timer // runs step
	end      error       // nil while the lock is valid, then *LostError or ErrReleased
	turn     bool        // the request had a turn in the Client's queue, and the lock has not left it

	failed bool // a renewal has failed since the last success
	warned bool // the warning has run since the last success
	stray  bool // a renewal got no reply, and may still reach the server

	idle bool // DoAll is waiting for other keys, so the hold has not started

	op         Operation // set with published
	published  bool      // the caller has received the lock
	lossReport sync.Once // see reportLoss

	cleanAt  time.Time // when to release an ended lock at the server
	cleaning bool
	released chan struct{} // closed when answer is set
	answer   error         // the result of Release
}

var errSuspended = errors.New("the machine was suspended during the request")

// newLock returns a Lock that has not been granted yet.
func newLock(ctx context.Context, c *Client, s *settings, req Request, turn bool) *Lock {
	l := &Lock{client: c, settings: s, turn: turn, idle: s.idle, lease: Lease{Key: req.Key, ID: req.ID, Holder: req.Holder}}
	l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	return l
}

// margin returns the time deducted from each lease for clock drift and late timers. It is 1% of the
// TTL plus 2 ms, as in Redlock
// (https://redis.io/docs/latest/develop/clients/patterns/distributed-locks/).
func margin(ttl time.Duration) time.Duration { return ttl/100 + 2*time.Millisecond }

// grant activates the lock with its first lease, and schedules its renewals. It fails if the lease
// has already ended or the Client is closed.
func (l *Lock) grant(lease Lease, before, now clock.Reading) error {
	shard := l.client.renewer.shard(lease)
	l.mu.Lock()
	l.shard = shard
	err := l.activate(lease, before, now)
	term := l.term()
	l.mu.Unlock()
	if err != nil {
		return err
	}
	l.client.renewer.Add(l.ctx, &l.entry, l, term)
	for _, earlier := range l.client.queue.revokedBy(l) {
		earlier.lostByBackend(ReasonTaken)
	}
	return nil
}

func (l *Lock) activate(lease Lease, before, now clock.Reading) error {
	if l.end != nil {
		return unavailable(fmt.Errorf("revoked before the grant arrived: %v", l.end)) //nolint:errorlint // Acquire never returns ErrLost
	}
	l.lease.Token, l.acquired = lease.Token, now.Mono
	l.accept(lease, before, now)
	l.granted = clock.Reading{Mono: l.lease.Start, Boot: before.Boot + l.lease.Start.Sub(before.Mono)}
	if left := l.left(now); left <= 0 {
		return unavailable(fmt.Errorf("granted too late: the reply took %v, which used up the TTL of %v",
			now.Since(lease.Start, before).Round(time.Millisecond), lease.TTL))
	}
	if err := l.client.keep(l); err != nil {
		return err
	}
	if l.turn {
		l.client.queue.hold(l)
	}
	l.timer = time.AfterFunc(l.untilNext(now), l.step)
	return nil
}

// accept records the fields that a renewal may change: Start, TTL and State.
func (l *Lock) accept(lease Lease, before, now clock.Reading) {
	if lease.Start.After(now.Mono) {
		lease.Start = before.Mono // a Start in the future must not lengthen the lease
	}
	l.lease.Start, l.lease.TTL, l.lease.State = lease.Start, lease.TTL, lease.State
	if l.from.Mono.IsZero() || !lease.Start.Before(before.Mono) {
		l.from = before // a request that was already in flight keeps the earlier, safe reading
	}
	l.deadline = lease.Start.Add(lease.TTL - l.margin())
	l.failed, l.warned = false, false
}

func (l *Lock) margin() time.Duration { return max(margin(l.lease.TTL), l.settings.margin) }

// left returns how much longer the lock is valid.
func (l *Lock) left(now clock.Reading) time.Duration {
	return l.lease.TTL - l.margin() - now.Since(l.lease.Start, l.from)
}

// isRenewed reports whether the lock has a heartbeat, which would notice if it were revoked.
func (l *Lock) isRenewed() bool { return !l.settings.noHeartbeat }

// Key returns the lock's name. With [WithPermits] it is the key of the lock's slot.
func (l *Lock) Key() string { return l.lease.Key }

// Holder returns the label set by [WithHolder].
func (l *Lock) Holder() string { return l.lease.Holder }

// Token returns the fencing token. It is greater than that of every earlier grant of the key, and
// renewal does not change it. Present it before you read what you will change and with every
// write, so that the resource can reject tokens lower than the highest it has seen.
func (l *Lock) Token() uint64 { return l.lease.Token }

// Deadline returns the time until which the lock is valid if no further renewal succeeds. After the
// lock ends, it keeps its last value.
func (l *Lock) Deadline() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	_ = l.check(l.client.clock.Now()) // a suspend moves the deadline earlier
	return l.deadline
}

// Err returns nil while the lock is valid, a *LostError after a loss, and ErrReleased after Release.
// It returns ErrClosed for a lock that is still held when [Client.Shutdown] times out.
//
// Err reads the clock, so it is correct even in the first call after the process was stopped or the
// machine suspended. Call it before a write that must not happen late.
func (l *Lock) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if end := l.check(l.client.clock.Now()); end != nil {
		return end
	}
	return context.Cause(l.ctx) // nil unless Shutdown has interrupted the work
}

// Done returns a channel that is closed when the lock ends or [Client.Shutdown] times out. It relies on
// a timer, so after a suspend it can close up to a third of the TTL late. Err is correct at once.
func (l *Lock) Done() <-chan struct{} { return l.ctx.Done() }

// check ends the lock if its deadline or maximum hold has passed, and returns l.end. The caller
// holds l.mu.
func (l *Lock) check(now clock.Reading) error {
	if l.end == nil && now.Parted(l.from) {
		if sooner := now.Mono.Add(l.left(now)); sooner.Before(l.deadline) {
			l.deadline = sooner
		}
	}
	switch {
	case l.end != nil:
	case l.left(now) <= 0:
		l.lose(ReasonExpired, now)
	case l.settings.maxHold > 0 && l.held(now) >= l.settings.maxHold:
		l.lose(ReasonMaxHold, now)
	}
	return l.end
}

// held returns how long the lock has been held.
func (l *Lock) held(now clock.Reading) time.Duration {
	if l.idle {
		return 0
	}
	return now.Since(l.granted.Mono, l.granted)
}

// startHold starts the minimum and maximum hold of an idle lock.
func (l *Lock) startHold(now clock.Reading) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.idle, l.granted = false, now
	if l.check(now) == nil {
		l.timer.Reset(l.untilNext(now))
	}
}

// lose ends a valid lock and schedules its cleanup. After an expiry or the maximum hold, the
// cleanup waits for the end of the lease, which gives the work time to stop.
func (l *Lock) lose(reason Reason, now clock.Reading) {
	l.end = &LostError{Key: l.lease.Key, Token: l.lease.Token, Reason: reason}
	l.cancel(l.end)
	published := l.published
	l.client.work.Go(func() {
		l.client.renewer.Remove(&l.entry)
		if published {
			l.reportLoss()
		}
	})
	l.passTurn()
	l.cleanAt = now.Mono
	if reason == ReasonExpired || reason == ReasonMaxHold {
		l.cleanAt = l.lease.Start.Add(l.lease.TTL)
	}
	if l.timer != nil {
		l.timer.Reset(l.cleanAt.Sub(now.Mono))
	}
}

func (l *Lock) passTurn() {
	if l.turn {
		l.turn = false
		l.client.queue.leave(l)
	}
}

// lostByBackend is the Request.Lost callback. It may be called before grant.
func (l *Lock) lostByBackend(reason Reason) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.inMinHold(): // nothing is left to keep
		l.cleanAt = l.client.clock.Now().Mono
		l.timer.Reset(0)
	case l.end != nil:
	case l.timer == nil:
		l.end = &LostError{Key: l.lease.Key, Reason: reason}
	default:
		if now := l.client.clock.Now(); l.check(now) == nil { // an earlier expiry takes precedence
			l.lose(reason, now)
		}
	}
}

// heldError describes l to another caller in this process that wants its key.
func (l *Lock) heldError() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	left := l.lease.TTL - l.client.clock.Now().Since(l.lease.Start, l.from)
	return &HeldError{Key: l.lease.Key, Holder: l.lease.Holder, Remaining: max(left, 0)}
}
