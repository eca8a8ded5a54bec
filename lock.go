package locker

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/locker/locker/internal/clock"
)

// Lock is one held lock. It is trusted until its deadline, which every renewal moves; it ends when it is lost or released. A
// Lock that is held costs a timer, but no goroutine. It is safe for concurrent use.
type Lock struct {
	client   *Client
	settings *settings
	ctx      context.Context // ends with the lock, and carries why
	key      string          // as the caller named it, without a slot
	slot     int

	mu       sync.Mutex
	lease    Lease         // the newest; Key, ID, Holder and Token never change once it is granted
	from     clock.Reading // read just before the call that lease.Start belongs to
	granted  clock.Reading // the same for the first lease
	acquired time.Time     // when the grant arrived
	deadline time.Time
	end      error // nil while the lock is trusted, then *LostError or ErrReleased
	turn     bool  // whether the key's turn in this process is ours to pass on

	renewals context.Context         // the heartbeat's context: ctx, until interrupt separates the two
	cancel   context.CancelCauseFunc // cancels renewals

	published  bool      // the caller has received the lock
	lossReport sync.Once // see reportLoss

	timer    *time.Timer   // runs step when there is something to decide
	nextTry  time.Time     // when to renew
	asked    bool          // the heartbeat has asked since the last success
	tries    int           // renewals under way
	beats    int           // those of them that the heartbeat has begun
	idle     chan struct{} // made when somebody waits for tries to be zero, closed then
	failures int           // answered with an error since the last success
	failing  bool          // a renewal has failed or is not answered in time
	stray    bool          // a renewal got no reply, and may still reach the server
	warned   bool          // in this lapse

	cleanAt  time.Time // when an ended lock is still to be released at the server
	cleaning bool
	released chan struct{} // closed when Release knows its answer
	answer   error         // of Release
}

var errSuspended = errors.New("the machine was suspended while the server was asked")

// newLock makes a Lock that is not granted yet.
func newLock(ctx context.Context, c *Client, s *settings, req Request, turn bool) *Lock {
	l := &Lock{client: c, settings: s, turn: turn, lease: Lease{Key: req.Key, ID: req.ID, Holder: req.Holder}}
	l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	l.renewals = l.ctx
	return l
}

// margin is taken off each lease, for clocks that drift and timers that are late: the Redlock algorithm's figure
// (https://redis.io/docs/latest/develop/clients/patterns/distributed-locks/), 1 % of the TTL and 2 ms.
func margin(ttl time.Duration) time.Duration { return ttl/100 + 2*time.Millisecond }

// grant begins the life of the lock, or says why it cannot begin.
func (l *Lock) grant(lease Lease, before, now clock.Reading) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.end != nil {
		return unavailable(fmt.Errorf("taken away before the grant arrived: %v", l.end)) //nolint:errorlint // ErrLost is no answer to an acquire
	}
	l.lease.Token, l.acquired = lease.Token, now.Mono
	l.accept(lease, before, now)
	l.granted = clock.Reading{Mono: l.lease.Start, Boot: before.Boot + l.lease.Start.Sub(before.Mono)}
	if left := l.left(now); left <= 0 {
		return unavailable(fmt.Errorf("granted too late: the answer took %v, and of a TTL of %v nothing was left to trust",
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

// accept takes over what a renewal may change: Start, TTL and the backend's State.
func (l *Lock) accept(lease Lease, before, now clock.Reading) {
	if lease.Start.After(now.Mono) {
		lease.Start = before.Mono // a backend that errs must not gain trust by it
	}
	l.lease.Start, l.lease.TTL, l.lease.State = lease.Start, lease.TTL, lease.State
	if l.from.Mono.IsZero() || !lease.Start.Before(before.Mono) {
		l.from = before // else the answer is to a request that was under way already: an earlier reading is the safe one
	}
	l.deadline = lease.Start.Add(lease.TTL - l.margin())
	l.nextTry = lease.Start.Add(l.every())
	l.failures, l.asked, l.failing, l.warned = 0, false, false, false
}

func (l *Lock) margin() time.Duration { return max(margin(l.lease.TTL), l.settings.margin) }

// every is the heartbeat's period.
func (l *Lock) every() time.Duration {
	if h := l.settings.heartbeat; h > 0 && h < l.lease.TTL {
		return h
	}
	return (l.lease.TTL - l.settings.margin) / 3
}

// left tells how long the lock can still be trusted.
func (l *Lock) left(now clock.Reading) time.Duration {
	return l.lease.TTL - l.margin() - now.Since(l.lease.Start, l.from)
}

// Key returns the lock's name. With [WithPermits] it is the key of the lock's slot.
func (l *Lock) Key() string { return l.lease.Key }

// Token returns the fencing token: greater than that of every earlier grant of the key, and the same for the whole life of
// the Lock. Send it along with every write, to a resource that refuses tokens older than the newest it has seen.
func (l *Lock) Token() uint64 { return l.lease.Token }

// Deadline returns the moment until which the lock can be trusted if no further renewal succeeds. After the end of the
// lock it keeps its last value.
func (l *Lock) Deadline() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	_ = l.check(l.client.clock.Now()) // a suspend has brought it nearer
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

// check ends the lock if its time is over, and returns how it ended.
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

// held tells for how long the lock has been held.
func (l *Lock) held(now clock.Reading) time.Duration { return now.Since(l.granted.Mono, l.granted) }

// lose ends a trusted lock. Where the server still counts it as held it is not given up before the server's own time is over:
// the work has just been told, and may need the moment.
func (l *Lock) lose(reason Reason, now clock.Reading) {
	l.end = &LostError{Key: l.lease.Key, Token: l.lease.Token, Reason: reason}
	l.cancel(l.end)
	if l.published {
		l.client.work.Go(l.reportLoss)
	}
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
		l.client.queue.pass(l.lease.Key)
	}
}

// lostByBackend is the Request's Lost. It may come before the grant.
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
		if now := l.client.clock.Now(); l.check(now) == nil { // else its time was over before, and that is the reason
			l.lose(reason, now)
		}
	}
}

// Extend renews the lock now, in addition to the heartbeat. It answers nil, an error that matches ErrLost if the lock has
// ended, or another error, which neither ends nor extends the lock: the deadline does.
func (l *Lock) Extend(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return &Error{Op: "extend", Key: l.lease.Key, Err: err}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l.mu.Lock()
	stop := context.AfterFunc(l.renewals, cancel)
	l.mu.Unlock()
	defer stop()
	var err error
	for range 2 { // once more after a suspend
		l.mu.Lock()
		if end := l.check(l.client.clock.Now()); end != nil {
			l.mu.Unlock()
			return l.ended(end)
		}
		l.tries++
		l.mu.Unlock()
		if err = l.renew(ctx, false); !errors.Is(err, errSuspended) {
			break
		}
	}
	if err == nil {
		return nil
	}
	if end := l.Err(); end != nil {
		return l.ended(end)
	}
	if _, wrapped := errors.AsType[*Error](err); !wrapped {
		err = &Error{Op: "extend", Key: l.lease.Key, Backend: l.client.backend(), Err: err}
	}
	return err
}

// ended makes ErrReleased match ErrLost, for those who ask for more than how the lock ended.
func (l *Lock) ended(end error) error {
	if errors.Is(end, ErrReleased) {
		return fmt.Errorf("%w: %w", end, ErrLost)
	}
	return end
}

// heldError tells others of this process that the lock is held.
func (l *Lock) heldError() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	left := l.lease.TTL - l.client.clock.Now().Since(l.lease.Start, l.from)
	return &HeldError{Key: l.lease.Key, Holder: l.lease.Holder, Remaining: max(left, 0)}
}
