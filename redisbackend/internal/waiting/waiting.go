// Package waiting holds the polling loop of Acquire, for one server and for Redlock.
//
// The loop retries through an outage, because a waiter must keep its request ID to keep its position.
// Releases and batched renewals leave that to the Client. In a cluster, a single Extend waits for a
// failover; see topology.Outlast.
package waiting

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

const (
	// Waiters poll every minPoll to maxPoll. That keeps their position and covers lost wake-ups.
	minPoll, maxPoll = 1250 * time.Millisecond, 1500 * time.Millisecond
	// FastPoll is the interval for a waiter that gets no wake-ups. It is well within script.Grace.
	FastPoll = script.Grace / 2
	// Fallback is the longest delay that a lost wake-up or a dead waiter causes.
	Fallback = maxPoll + 2*script.Grace + fallbackMargin
	// fallbackMargin allows for the spread of the polls and for their round trips.
	fallbackMargin = 300 * time.Millisecond
	// spreadPerPosition widens the random part of a waiter's delay for each position in the queue, up to
	// MaxSpreadPosition. The waiters then do not all poll at the moment that a lease ends.
	spreadPerPosition = 2 * time.Millisecond
	// MaxSpreadPosition is the position in the queue from which delays no longer grow.
	MaxSpreadPosition = 50

	// pollTimeout bounds a poll, whose connection may be dead. It doubles after a failure, because
	// the network may just be slow.
	pollTimeout = 1500 * time.Millisecond
	// A queued waiter and a failover get more time than a restart; see Loop.tolerance.
	shortOutage, longOutage = 4500 * time.Millisecond, time.Minute
	// gatherTime is how long a waiter that one server has woken waits for the others.
	gatherTime = 5 * time.Millisecond
)

// retryBackoff spaces the polls that fail. It ends at maxPoll, so that a waiter sends a failing server
// about as many requests as a healthy one.
var retryBackoff = pace.Backoff{Min: 300 * time.Millisecond, Max: maxPoll}

// ErrFinished is the error for a request that the server has already seen end.
var ErrFinished = errors.New("the request was already released, withdrawn or expired: retry with a new ID")

// Verdict says whether a request that was refused polls again.
type Verdict uint8

// The verdicts.
const (
	Taken     Verdict = iota // another request has the key, so only a request that waits polls again
	Undecided                // the server cannot tell yet whether the key is free, so any request does
	Hopeless                 // it cannot tell before the caller's deadline, so none does
)

// Outcome is the result of a poll.
type Outcome struct {
	Lease   locker.Lease
	Refusal error         // why the lock was not granted; nil if it was
	Delay   time.Duration // until the next poll
	InDoubt bool          // a copy of the request has an unknown outcome; also set with an error
	Verdict Verdict       // what follows a Refusal
}

// Delay returns the time until a waiter's next poll. No event announces the end of a lease, so the
// waiter polls then.
func Delay(remaining time.Duration, position int) time.Duration {
	steps := max(1, min(position, MaxSpreadPosition))
	spread := pace.Between(0, time.Duration(steps)*spreadPerPosition)
	if remaining == 0 { // the lock is free, and others are ahead
		return script.Grace + spread
	}
	return min(pace.Between(minPoll, maxPoll), remaining+spread)
}

// Loop polls for one request.
type Loop struct {
	Poll     func(context.Context, script.Mode) (Outcome, error)
	Wake     <-chan struct{} // nil if the request does not wait
	Closed   <-chan struct{} // ends the wait
	Quorum   int             // wake-ups after which to poll at once
	Failover bool            // another server takes over if this one fails

	refusal error // from the latest reply
	failure error // of the latest poll
	inDoubt bool  // a poll has had an unknown outcome
}

// Run polls until the lock is granted, ctx ends or the server fails.
func (l *Loop) Run(ctx context.Context) (Outcome, error) {
	lastReply := time.Now()
	timeout := pollTimeout
	retries := 0 // since lastReply
	for {
		out, err := l.poll(ctx, timeout)
		switch {
		case err == nil && out.Refusal == nil:
			return out, nil
		case err == nil && l.isFinal(out.Verdict):
			return out, finalRefusal(out)
		case err == nil:
			l.refusal = out.Refusal
			l.failure = nil
			lastReply = time.Now()
			timeout = pollTimeout
			retries = 0
		case transport.Ended(ctx) != nil && !errors.Is(err, locker.ErrUnavailable):
			return out, l.interrupted(ctx)
		default:
			left := l.tolerance(ctx, err) - time.Since(lastReply)
			if left <= 0 || ctx.Err() != nil {
				return out, err
			}
			l.failure = err
			backoff := retryBackoff.Delay(retries)
			out.Delay = min(pace.Between(backoff/2, backoff), left)
			timeout = nextTimeout(timeout, left)
			retries++
		}
		if !l.pause(ctx, out.Delay) {
			return out, l.interrupted(ctx)
		}
	}
}

// isFinal reports whether a refusal ends the request.
func (l *Loop) isFinal(v Verdict) bool { return v == Hopeless || v == Taken && l.Wake == nil }

// finalRefusal returns the error for a request that was refused and does not poll again.
func finalRefusal(out Outcome) error {
	if out.InDoubt { // callers do not withdraw after a plain ErrHeld
		return fmt.Errorf("%w, and an earlier copy of the request may still arrive", out.Refusal)
	}
	return out.Refusal
}

// nextTimeout returns the timeout of the poll after one that has failed. It doubles, but not beyond
// the transport's own, or the time that is left to tolerate the outage. The last poll still gets
// pollTimeout.
func nextTimeout(previous, left time.Duration) time.Duration {
	limit := min(transport.Timeout, max(left, pollTimeout))
	return min(2*previous, limit)
}

// poll calls Poll once, with a timeout of its own.
func (l *Loop) poll(ctx context.Context, timeout time.Duration) (Outcome, error) {
	mode := script.Wait
	if l.Wake == nil {
		mode = script.Once
	} else if l.refusal != nil {
		mode = script.Poll
	}
	for len(l.Wake) > 0 { // this poll sees whatever these wake-ups announce
		<-l.Wake
	}
	bounded, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	sent := time.Now()
	out, err := l.Poll(bounded, mode)
	pollTimedOut := errors.Is(err, context.DeadlineExceeded) && transport.Ended(ctx) == nil
	if pollTimedOut {
		err = fmt.Errorf("%w of %v", transport.ErrTimeout, timeout)
	}
	outage.Note(ctx, sent, err)
	l.inDoubt = l.inDoubt || out.InDoubt
	out.InDoubt = l.inDoubt
	return out, err
}

// tolerance returns for how long after the last reply a poll that fails with err is retried.
func (l *Loop) tolerance(ctx context.Context, err error) time.Duration {
	_, hasDeadline := ctx.Deadline()
	queued := l.refusal != nil
	failingOver := l.Failover && transport.FailoverMayHelp(err)
	silent := errors.Is(err, transport.ErrTimeout)
	recoverable := failingOver || silent
	// A server that has just come back may still be loading its data.
	restarting := errors.Is(err, locker.ErrUnavailable) && (transport.IsUnreachable(err) || l.failure != nil)
	switch {
	case errors.Is(err, ErrFinished), errors.Is(err, locker.ErrClosed), outage.Known(ctx):
		return 0
	case queued && l.Failover: // a waiter outlasts the failover
		return longOutage
	case !queued && recoverable && hasDeadline: // the caller has said how long to try
		return longOutage
	case silent:
		return outage.Pause + maxPoll // the pause may have begun just before this poll
	case queued, failingOver:
		return shortOutage
	case restarting:
		return outage.Restart
	}
	return 0
}

// pause waits until it is time to poll, and reports whether the wait goes on.
func (l *Loop) pause(ctx context.Context, delay time.Duration) bool {
	timer := time.NewTimer(delay)
	defer timer.Stop()
	for range l.Quorum {
		select {
		case <-l.Wake:
			timer.Reset(min(delay, gatherTime))
		case <-timer.C:
			return true
		case <-ctx.Done():
			return false
		case <-l.Closed:
			return false
		}
	}
	return true
}

// interrupted returns the error for a wait that ctx or Closed has ended.
func (l *Loop) interrupted(ctx context.Context) error {
	if ctx.Err() == nil {
		return locker.ErrClosed
	}
	if reason := cmp.Or(l.failure, l.refusal); reason != nil {
		return fmt.Errorf("%w while waiting: %w", ctx.Err(), reason)
	}
	return ctx.Err()
}
