package fairness

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/hint"
)

// A pause must not cost the caller its call. A deadline says in advance how much time there is, but a
// context that is canceled, such as that of an HTTP request, does not. So once a pause that nobody has
// asked for has cost a call, the Backend remembers the key. Only Release then makes such pauses, after
// the work is done, and it keeps them within the time that the lost call had. A process that
// keeps being refused has asked for whole pauses, so its notice makes the Backend forget the key.

// limitLifetime is how long a key's limit is remembered after the lost call. That call may have been
// canceled by chance, so it must not shorten the pauses for good.
const limitLifetime = time.Hour

// callerOf returns the context of the call that ctx's request serves. Without a Client, that is ctx.
func callerOf(ctx context.Context) context.Context {
	if caller := hint.From(ctx).Caller; caller != nil {
		return caller
	}
	return ctx
}

// backlogOf returns the deadlines of the calls that are queued behind ctx's request.
func backlogOf(ctx context.Context) []time.Time {
	if deadlines := hint.From(ctx).Backlog; deadlines != nil {
		return deadlines()
	}
	return nil
}

// hasLeft reports whether the caller of a request has given up. A lock's own context does not count,
// because it always ends before the release.
func hasLeft(ctx context.Context) bool {
	caller := callerOf(ctx)
	return caller.Err() != nil && !errors.Is(context.Cause(caller), locker.ErrReleased)
}

// noteLostCall records that a call which began at called has given up during a pause, or after one.
func (p *Policy) noteLostCall(key string, called time.Time) { p.Limits.Put(key, time.Since(called)) }

// NoteFailure records that the Acquire has failed.
func (c *Call) NoteFailure(ctx context.Context) {
	if c.atRisk && hasLeft(ctx) {
		c.noteLostCall(c.key, c.began)
	}
}

// hiddenLimit returns how long the caller is assumed to wait, whatever its deadline. It returns false if
// no pause has recently cost a call for the key, or this caller cannot give up.
func (p *Policy) hiddenLimit(ctx context.Context, key string) (limit time.Duration, ok bool) {
	if callerOf(ctx).Done() == nil {
		return 0, false
	}
	return p.Limits.Get(key)
}

// shareUntil returns how much of the time from began to a caller's deadline a pause may take. The rest
// is for what the caller does after the release, and for a timer that fires late.
func shareUntil(deadline, began time.Time) time.Duration {
	return (deadline.Sub(began) - TimerSlack) / 2
}

// TimerSlack allows for a timer that fires late on a busy machine.
const TimerSlack = 25 * time.Millisecond

// timeToSpare returns the time until the call must try the key for the last time, so that a grant
// still arrives before ctx's deadline.
func (c *Call) timeToSpare(ctx context.Context) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return forever
	}
	took := c.TryTook
	if took == 0 && c.follows != nil {
		took = c.follows.took
	}
	grant := 3 * took // a read, and a write that may be twice as slow
	wholeWait := deadline.Sub(c.began)
	slack := min(TimerSlack, wholeWait/4)
	return time.Until(deadline) - grant - slack
}

// NextTry records that the call will wait for the grant with the token. It returns how long to sleep
// between polls, which is at most delay. Limit is how long the waiter may pause even if it has no news:
// until its last try, or until its next notice is due.
func (c *Call) NextTry(ctx context.Context, token uint64, delay time.Duration) (sleep, limit time.Duration) {
	c.atRisk = false // the pause has served another process
	nextNotice := c.NoteRefusal(token)
	limit = c.timeToSpare(ctx)
	if limit <= 0 { // that was the last try
		limit = forever
	}
	if overtaken := !nextNotice.IsZero(); overtaken {
		return min(delay, c.overtakenDelay(c.TryTook)), min(limit, time.Until(nextNotice))
	}
	return delay, limit
}
