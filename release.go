package locker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker/internal/hint"
	"github.com/locker/locker/internal/pace"
)

// The timing of a release. T is the release timeout, 5 s by default. S is the stall timeout: 15 s, or T
// after WithReleaseTimeout.
//
//	                          retries errors  waits for a silent server          see
//	Release, and that of Do   for T           until the lock's deadline,         release.go
//	                                          but at least T and at most S
//	withdrawal of an acquire  for T           for S, but after T not past Close  cleanup.go
//	cleanup of an ended lock  for T           for T                              cleanup.go
//
// Time in a cleanup queue counts, unless the lease has expired. An attempt may take T/3. After two have
// timed out, it may take 2/3 of the TTL, up to 10 s, if that is longer. The pauses between attempts grow
// from T/500 to T/8.
//
// Without WithReleaseTimeout, a Do whose context has ended stops waiting for its release 1 s after that
// began, and the release goes on in the background; see runOwnRelease.
const (
	// attemptsPerTimeout divides the release timeout, so that an attempt that hangs on a dead
	// connection leaves time for two more.
	attemptsPerTimeout = 3
	// defaultStallTimeout outlasts any stall that a lock with the default TTL survives.
	defaultStallTimeout = defaultTTL
)

// The pauses between a release's attempts, as divisors of the release timeout.
const (
	firstRetryDivisor = 500 // the first retry is prompt, because a stale connection is the usual cause
	lastRetryDivisor  = 8   // later ones stay frequent enough to notice a recovery in time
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

// runOwnRelease runs a release that a call such as Do makes by itself, and returns its result. That does
// not hold up the caller: once ctx is done and the server has been silent, runOwnRelease returns nil, and
// the release goes on in the background. A healthy server replies sooner, so a canceled call still leaves
// the key free.
//
// If the release panics while the caller waits, as an observer may, the panic continues in the caller.
// Otherwise it is logged. The caller has added the release to the Client's work.
func (l *Lock) runOwnRelease(ctx context.Context, release func() error) error {
	if ctx.Done() == nil {
		defer l.client.work.Done()
		return release()
	}
	type outcome struct {
		err      error
		panicked any
	}
	outcomes := make(chan outcome)
	callerLeft := make(chan struct{})
	defer close(callerLeft)
	silentAt := time.Now().Add(pace.Silence)
	go func() {
		defer l.client.work.Done()
		var out outcome
		defer func() {
			out.panicked = recover()
			select {
			case outcomes <- out:
			case <-callerLeft:
				l.logPanic(out.panicked)
			}
		}()
		out.err = release()
	}()

	var out outcome
	select {
	case out = <-outcomes:
	case <-ctx.Done():
		silent := time.NewTimer(time.Until(silentAt))
		defer silent.Stop()
		select {
		case out = <-outcomes:
		case <-silent.C:
		}
	}
	repanic(out.panicked)
	return out.err
}

// repanic continues a panic, given the result of recover.
func repanic(recovered any) {
	if recovered != nil {
		panic(recovered)
	}
}

// giveUp disposes of the lease of a lock in stateReleasing. It keeps the lease for the minimum hold,
// or else releases it at the server.
func (l *Lock) giveUp(ctx context.Context, minHold time.Duration) error {
	caller := ctx
	ctx = hint.With(context.WithoutCancel(ctx), func(h *hint.Call) { h.Caller = caller })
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
		queued := func() []time.Time { return l.client.semaphores.deadlines(l) }
		ctx = hint.With(ctx, func(h *hint.Call) { h.Backlog = queued })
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
	lost := &LostError{Key: l.lease.Key, Token: l.lease.Token, Reason: ReasonTaken}
	l.explainTaken(lost)
	return lost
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
			s.detailLogger.InfoContext(ctx, "retried release found the lock gone; assuming that an earlier attempt released it",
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

// attempts times the attempts of one release or transfer. It gives a server that is silent more time
// than one that returns errors, because the first may only be slow or paused.
type attempts struct {
	short, long time.Duration // limits for one attempt
	waits       bool          // the caller has set a wait

	retryUntil time.Time // no attempt follows a prompt failure after this
	deadline   time.Time // every attempt has ended by then

	sent     time.Time // when the latest attempt began
	timeouts int       // how many have used up the short limit
}

// newAttempts starts the attempts for a lease that is worth waiting for during validFor. They go on
// for the release timeout, or for wait if that is longer.
func (s *settings) newAttempts(wait, validFor time.Duration) attempts {
	now := time.Now()
	retryFor := max(wait, s.releaseTimeout)
	short := s.releaseTimeout / attemptsPerTimeout
	return attempts{
		short:      short,
		long:       max(short, min(s.ttl, defaultStallTimeout)*2/3), // a repeat still finds a lease whose reply was lost
		waits:      wait > s.releaseTimeout,
		retryUntil: now.Add(retryFor),
		deadline:   now.Add(max(retryFor, min(s.stallTimeout, validFor))),
	}
}

// begin returns the limit for the next attempt. If short ones keep timing out, the cause is probably
// the server, and more of them would only add load. In case it is the network, a wait still ends with
// two short ones.
func (a *attempts) begin(ctx context.Context) time.Duration {
	a.sent = time.Now()
	left := a.deadline.Sub(a.sent)
	short := min(a.short, left)
	if a.timeouts < attemptsPerTimeout-1 {
		return short
	}
	if end, ok := ctx.Deadline(); ok {
		left = min(left, end.Sub(a.sent))
	}
	if a.waits {
		left -= 2 * a.short
	}
	return max(short, min(a.long, left))
}

// retryAfter records that the attempt has failed, and reports whether another may follow after delay.
func (a *attempts) retryAfter(delay time.Duration) bool {
	took := time.Since(a.sent)
	if took >= a.short {
		a.timeouts++
	}
	if took > pace.Silence {
		return delay < time.Until(a.deadline)
	}
	return delay < time.Until(a.retryUntil)
}
