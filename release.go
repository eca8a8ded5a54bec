package locker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker/internal/hint"
	"github.com/locker/locker/internal/pace"
)

// releaseResult passes the result of a Lock's first Release or Detach to later calls.
type releaseResult struct {
	released chan struct{} // made by beginRelease, and closed when answer is set
	answer   error         // written without the Lock's mutex, so read it only after released is closed
}

// Release gives up the lock. It works after ctx is canceled, and [WithReleaseTimeout] limits how long
// it takes. The end of ctx cuts short only the pause that a polling backend, such as a SQL table, may
// make for other processes' waiters.
//
// Release returns nil if the server has freed the lock, and an error matching ErrLost if the lock was
// lost earlier. After any other error the outcome is unknown: the lock is no longer renewed, and
// expires with its TTL. A second call returns the same result. Once Release has returned nil, the
// Client sends no more requests for the lock, except those of a minimum hold.
func (l *Lock) Release(ctx context.Context) error {
	return l.endOnce(context.Background(), nil, func() error { return l.giveUp(ctx, l.settings.minHold) })
}

// discard releases a lock under which no work has run, ignoring the minimum hold. Ctx is the context of
// the call that has acquired it.
func (l *Lock) discard(ctx context.Context) {
	_ = l.endOnce(l.settings.releaseWait(ctx), nil, func() error { return l.giveUp(ctx, 0) }) // on failure the lock expires
}

// releaseWait returns the context that limits how long a call with ctx waits for a release of its own.
func (s *settings) releaseWait(ctx context.Context) context.Context {
	if s.awaitsRelease {
		return context.Background()
	}
	return ctx
}

// endOnce ends a valid lock in this process, calls dispose to deal with its lease, and returns the
// result. If the lock has already ended, it returns the loss or the result of the call that ended it.
// Work is the result of the work, for the observer.
//
// If wait ends first, endOnce returns nil and dispose goes on; see runOwnRelease.
func (l *Lock) endOnce(wait context.Context, work error, dispose func() error) error {
	l.mu.Lock()
	now := l.client.clock.Now()
	l.loseIfDue(now)
	earlierEnd := l.end
	switch l.state {
	case stateValid:
		l.beginRelease()
		l.client.work.Add(1) // Close waits for the observer too
	case stateLost: // the work has stopped, so the cleanup need not wait for it
		l.scheduleCleanup(now.Mono, now.Mono)
	}
	l.mu.Unlock()

	switch {
	case earlierEnd == nil:
		return l.runOwnRelease(wait, func() error {
			l.answer = dispose()
			close(l.released)
			l.reportEnd(l.answer, work, now.Mono)
			return l.answer
		})
	case errors.Is(earlierEnd, ErrReleased):
		<-l.released
		return l.answer
	default:
		l.reportLoss()
		return earlierEnd
	}
}

// giveUp disposes of the lease of a lock in stateReleasing. It keeps the lease for the minimum hold,
// or else releases it at the server.
func (l *Lock) giveUp(ctx context.Context, minHold time.Duration) error {
	ctx = hint.WithCaller(context.WithoutCancel(ctx), ctx)
	tries := l.settings.newAttempts(0, time.Until(l.lastDeadline()))
	err := l.stopRenewals(tries.retryUntil)
	if minHold > 0 {
		bounded, cancel := context.WithDeadline(ctx, tries.retryUntil)
		defer cancel()
		kept := l.keepFor(bounded, minHold, err == nil)
		if kept {
			return nil
		}
	}
	// A batch is not canceled while other locks await it, so it lasts as long as the server is silent.
	if err != nil && l.client.renewer.batches != nil {
		err = l.stopRenewals(tries.deadline)
	}
	renewalsStopped := err == nil
	if !renewalsStopped { // the contract forbids a Release while an Extend is in flight
		l.mu.Lock()
		l.startCleanup()
		l.mu.Unlock()
		return &Error{Op: "release", Key: l.lease.Key, Backend: l.client.backend(), Err: err}
	}

	// Let the next local waiter start now, so that the backend can pipeline its acquire with this
	// release. If the acquire arrives first, it waits at the server.
	l.mu.Lock()
	l.leaveQueue()
	l.mu.Unlock()
	if l.settings.permits > 1 { // a permit is offered to the next caller only after its release
		ctx = hint.WithBacklog(ctx, func() []time.Time { return l.client.semaphores.deadlines(l) })
	}
	err = l.client.repeatRelease(ctx, l.lease, &tries, l.settings)
	l.forget()
	if errors.Is(err, ErrLost) {
		return l.explainMissingLease()
	}
	return err
}

// errOverdue is the result of a release that began while the lock was valid, but found it gone
// after the deadline. That is not a loss, because the work had already finished.
var errOverdue = errors.New("the reply arrived after the lock's deadline, and the lock had expired or been revoked")

// explainMissingLease returns the error of a release that found no lease at the server.
func (l *Lock) explainMissingLease() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.left(l.client.clock.Now()) <= 0 {
		return &Error{Op: "release", Key: l.lease.Key, Backend: l.client.backend(), Err: errOverdue}
	}
	return &LostError{Key: l.lease.Key, Token: l.lease.Token, Reason: ReasonTaken}
}

// stopRenewals ends the lock's renewals and waits for those in flight to return, until deadline.
func (l *Lock) stopRenewals(deadline time.Time) error {
	idle := l.client.renewer.Remove(&l.entry)
	if idle == nil {
		return nil
	}
	overdue := time.NewTimer(time.Until(deadline))
	defer overdue.Stop()
	select {
	case <-idle:
		return nil
	case <-overdue.C:
		return unavailable(fmt.Errorf("a renewal is still waiting for its reply: %w", context.DeadlineExceeded))
	}
}

// releaseLease is repeatRelease for a cleanup, which ends at ctx's deadline. Ctx must have one.
func (c *Client) releaseLease(ctx context.Context, lease Lease, s *settings) error {
	tries := s.newAttempts(0, 0)
	tries.deadline, _ = ctx.Deadline()
	tries.retryUntil = tries.deadline
	return c.repeatRelease(ctx, lease, &tries, s)
}

// repeatRelease retries until the server replies, the attempts are used up or ctx is done. ErrLost counts
// as a loss only on the first attempt. On a retry, it is taken to mean that an earlier attempt succeeded.
func (c *Client) repeatRelease(ctx context.Context, lease Lease, tries *attempts, s *settings) error {
	backoff := pace.Backoff{Min: s.releaseTimeout / firstRetryDivisor, Max: s.releaseTimeout / lastRetryDivisor}
	for retries := 0; ; retries++ {
		call, cancel := context.WithTimeout(ctx, tries.begin(ctx))
		err := c.locker.Release(call, lease)
		cancel()
		if retries > 0 && errors.Is(err, ErrLost) {
			s.logger.InfoContext(ctx, "retried release found the lock gone; assuming that an earlier attempt released it",
				"key", lease.Key, "token", lease.Token)
			return nil
		}
		if isFinalResult(err) {
			return err
		}
		delay := pace.Jitter(backoff.Delay(retries))
		if !tries.retryAfter(delay) || !pace.Sleep(ctx, delay) {
			return markSilence(err)
		}
	}
}

// isFinalResult reports whether a Release or Transfer that returned err need not be repeated.
func isFinalResult(err error) bool {
	return err == nil || errors.Is(err, ErrLost) || errors.Is(err, ErrClosed) || errors.Is(err, errors.ErrUnsupported)
}
