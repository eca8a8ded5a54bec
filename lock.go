package locker

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/lockinfo"
	"github.com/locker/locker/internal/renewal"
)

// Lock is an acquired lock. It is valid until its deadline, which each renewal moves forward, and
// it ends when it is released or lost. A held Lock uses a timer but no goroutine. It is safe for
// concurrent use.
type Lock struct {
	client   *Client                 // the Client that acquired it
	settings *settings               // the options of the call that acquired it
	key      string                  // as the caller named it, without a slot
	slot     int                     // which of the key's permits it is; 0 for a plain lock
	attached bool                    // it comes from a ticket
	keepAs   *Request                // takes over the lease if the work fails; nil without WithKeepTicket
	ctx      context.Context         // canceled when the lock ends or Shutdown times out
	cancel   context.CancelCauseFunc // cancels ctx
	entry    renewal.Entry[*Lock]    // belongs to the Client's scheduler
	jobSeq   atomic.Uint64           // belongs to package job; see lockinfo.History

	// mu guards the fields below. Once the lock has ended, only the goroutine that disposes of the
	// lease changes it, so that goroutine reads it without mu.
	mu       sync.Mutex
	state    lockState     // state.go shows the transitions
	admitted bool          // the request was admitted by the Client's queue, and leaveQueue has not run
	renewals renewalStatus // how the renewals have gone
	evidence evidence      // what would explain an expiry
	end      error         // why the lock ended: a *LostError or ErrReleased; nil until then
	timer    *time.Timer   // runs onTimer; nil until the grant
	cleanAt  time.Time     // when stateLost or stateMinHold moves on to stateCleaning

	lease    Lease    // the latest; Key, ID, Holder and Token are fixed after the grant
	shard    string   // of that lease; see Sharder
	validity validity // how long that lease can be relied on
	hold     holdTime // what the minimum and maximum hold are measured against

	reportStatus  // for the observer
	releaseResult // for repeated calls of Release
}

// reportStatus is what a Lock needs to report its events.
type reportStatus struct {
	acquired   time.Time // when the grant arrived; Lead also resets its backoff by it
	op         Operation // the method that requested the lock; Detach also checks it
	published  bool      // the caller has received the lock, so its events are reported
	lossReport sync.Once // see reportLoss
}

// newLock returns a Lock that has not been granted yet.
func newLock(ctx context.Context, c *Client, s *settings, req Request, admitted bool) *Lock {
	l := &Lock{
		client:   c,
		settings: s,
		state:    statePending,
		admitted: admitted,
		lease:    Lease{Key: req.Key, ID: req.ID, Holder: req.Holder},
		hold:     holdTime{postponed: s.postponesHold},
	}
	l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	return l
}

// Key returns the lock's name. With [WithPermits] it is the key of the lock's slot.
func (l *Lock) Key() string { return l.lease.Key }

// Holder returns the label set by [WithHolder].
func (l *Lock) Holder() string { return l.lease.Holder }

// Token returns the fencing token. It is greater than that of every earlier grant of the key, unless
// both are readers, and renewal does not change it. Present it before you read what you will change and
// with every write, so that the resource can reject tokens lower than the highest it has seen.
func (l *Lock) Token() uint64 { return l.lease.Token }

// Shared reports whether the lock was taken with [WithShared].
func (l *Lock) Shared() bool { return l.settings.shared }

// Deadline returns the time until which the lock is valid if no further renewal succeeds. After the
// lock ends, it keeps its last value.
func (l *Lock) Deadline() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.loseIfDue(l.client.clock.Now()) // a suspend moves the deadline earlier
	return l.validity.deadline
}

// Err returns nil while the lock is valid, a *LostError after a loss, and ErrReleased after Release.
// It returns ErrClosed for a lock that is still held when [Client.Shutdown] times out.
//
// Err reads the clock, so it is correct even in the first call after the process was stopped or the
// machine suspended. Call it before a write that must not happen late.
func (l *Lock) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.loseIfDue(l.client.clock.Now())
	if l.end != nil {
		return l.end
	}
	return context.Cause(l.ctx) // nil unless Shutdown has interrupted the work
}

// Done returns a channel that is closed when the lock ends or [Client.Shutdown] times out. It relies on
// a timer, so after a suspend it can close up to a third of the TTL late. Err is correct at once.
func (l *Lock) Done() <-chan struct{} { return l.ctx.Done() }

// Context returns a context that is canceled with [Lock.Done]; [context.Cause] then returns the
// error of [Lock.Err]. It has the values of Acquire's context, but not its cancellation or deadline.
// Like the Lock's, its Err method reads the clock.
func (l *Lock) Context() context.Context { return &lockContext{Context: l.ctx, lock: l} }

// Bind returns a copy of ctx that is also canceled when the lock ends. Its cause says which came first.
func (l *Lock) Bind(ctx context.Context) (context.Context, context.CancelFunc) {
	bound, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(l.ctx, func() { cancel(context.Cause(l.ctx)) })
	return &lockContext{Context: bound, lock: l, parent: ctx, cancel: cancel}, func() {
		stop()
		cancel(nil)
	}
}

// lastDeadline is Deadline for a lock that has ended. It saves a system call, which reads the clock.
func (l *Lock) lastDeadline() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.validity.deadline
}

// heldError describes l to another caller in this process that wants its key.
func (l *Lock) heldError() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	left := l.lease.TTL - l.leaseAge(l.client.clock.Now())
	return &HeldError{Key: l.lease.Key, Holder: l.lease.Holder, Remaining: max(left, 0)}
}

// lockContext is a context that ends with a lock.
type lockContext struct {
	context.Context
	lock *Lock // the lock that it ends with

	// These are set only by Bind.
	parent context.Context         // the context that was passed to Bind
	cancel context.CancelCauseFunc // cancels the embedded Context
}

// Err reads the clock, so that it is correct even if the lock's timer has not fired yet.
func (c *lockContext) Err() error {
	end := c.lock.Err() // ends the lock if its deadline has passed
	if c.parent != nil {
		_ = c.parent.Err() // does the same for an enclosing lock
		if end != nil {
			c.cancel(end) // Bind's AfterFunc may not have run yet
		}
	}
	return c.Context.Err()
}

// lockContextKey finds the nearest lockContext.
type lockContextKey struct{}

func (c *lockContext) Value(key any) any {
	switch key {
	case lockContextKey{}:
		return c
	case lockinfo.LoggerKey{}:
		return c.lock.settings.logger
	case lockinfo.CauseKey{}:
		return c.lock.expiryCause()
	case lockinfo.HistoryKey{}:
		return lockinfo.History{Last: &c.lock.jobSeq, Attached: c.lock.attached}
	}
	return c.Context.Value(key)
}

// enclosing returns this Client's lock on key if ctx is certain to end with it. A wait for key can
// then never succeed. Values alone do not prove that, since context.WithoutCancel keeps them.
func (c *Client) enclosing(ctx context.Context, key string) *Lock {
	for ctx != nil {
		outer, ok := ctx.Value(lockContextKey{}).(*lockContext)
		endsWithOuter := ok && outer.Done() == ctx.Done()
		if !endsWithOuter {
			break
		}
		if outer.lock.client == c && outer.lock.Key() == key {
			return outer.lock
		}
		ctx = outer.parent
	}
	return nil
}

// holdTime measures how long a lock has been held.
type holdTime struct {
	start     clock.Reading // the start of the first lease, or of the work of DoAll
	postponed bool          // DoAll is waiting for other keys, so the hold has not started
}

// elapsed returns how long the lock has been held.
func (h holdTime) elapsed(now clock.Reading) time.Duration {
	if h.postponed {
		return 0
	}
	return now.Since(h.start.Mono, h.start)
}

// startHold starts the minimum and maximum hold of a lock for which DoAll postponed them.
func (l *Lock) startHold(now clock.Reading) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hold = holdTime{start: now}
	l.loseIfDue(now)
	if l.state == stateValid {
		l.resetTimer()
	}
}
