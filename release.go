package locker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker/internal/pace"
)

// Release gives up the lock. It uses only the values of ctx, so it works after ctx is canceled.
// [WithReleaseTimeout] limits how long it takes.
//
// Release returns nil if the server has freed the lock, and an error matching ErrLost if the lock was
// lost earlier. After any other error the outcome is unknown: the lock is no longer renewed, and
// expires with its TTL. A second call returns the same result. Once Release has returned nil, the
// Client sends no more requests for the lock, except those of a minimum hold.
func (l *Lock) Release(ctx context.Context) error { return l.release(ctx, l.settings.minHold, nil) }

// discard releases a lock under which no work has run, ignoring the minimum hold.
func (l *Lock) discard(ctx context.Context) {
	_ = l.release(ctx, 0, nil) // on failure the lock expires
}

// release implements Release. Work is the result of the work, for the observer.
func (l *Lock) release(ctx context.Context, minHold time.Duration, work error) error {
	return l.finishWith(work, func() error { return l.giveUp(ctx, minHold) })
}

// finishWith ends a valid lock, and calls dispose to deal with its lease. If the lock has already
// ended, it returns how.
func (l *Lock) finishWith(work error, dispose func() error) error {
	l.mu.Lock()
	now := l.client.clock.Now()
	end := l.check(now)
	switch {
	case end == nil:
		l.end = ErrReleased
		l.cancel(ErrReleased)
		l.timer.Stop()
		l.released = make(chan struct{})
		l.client.work.Add(1) // Close waits for the observer too
		defer l.client.work.Done()
		l.mu.Unlock()
		l.answer = dispose()
		close(l.released)
		l.reportEnd(l.answer, work, now.Mono)
		return l.answer
	case l.released != nil:
		l.mu.Unlock()
		<-l.released
		return l.answer
	default: // lost: the work has stopped, so clean up now
		l.cleanAt = now.Mono
		l.timer.Reset(0)
		l.mu.Unlock()
		l.reportLoss()
		return end
	}
}

func (l *Lock) giveUp(ctx context.Context, minHold time.Duration) error {
	bounded := within(context.WithoutCancel(ctx), nil, l.settings.releaseTimeout)
	defer bounded.end()
	err := l.quiet(bounded)
	if minHold > 0 && l.keepFor(bounded, minHold, err == nil) {
		return nil
	}
	if err != nil {
		l.mu.Lock()
		l.cleanUp()
		l.mu.Unlock()
		return &Error{Op: "release", Key: l.lease.Key, Backend: l.client.backend(), Err: err}
	}
	// Let the next local waiter start now, so that the backend can pipeline its acquire with this
	// release. If the acquire arrives first, it waits at the server.
	l.mu.Lock()
	l.passTurn()
	l.mu.Unlock()
	err = l.client.release(bounded, l.lease, l.settings)
	l.gone()
	return l.releaseAnswer(err)
}

// errOverdue is the result of a release that began while the lock was valid, but found it gone
// after the deadline. That is not a loss, because the work had already finished.
var errOverdue = errors.New("the reply arrived after the lock's deadline, and the lock had expired or been revoked")

func (l *Lock) releaseAnswer(err error) error {
	if !errors.Is(err, ErrLost) {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.left(l.client.clock.Now()) <= 0 {
		return &Error{Op: "release", Key: l.lease.Key, Backend: l.client.backend(), Err: errOverdue}
	}
	return &LostError{Key: l.lease.Key, Token: l.lease.Token, Reason: ReasonTaken}
}

// quiet ends the lock's renewals and waits for those in flight to return.
func (l *Lock) quiet(ctx context.Context) error {
	idle := l.client.renewer.Remove(&l.entry)
	if idle == nil {
		return nil
	}
	select {
	case <-idle:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("a canceled renewal did not return: %w", ctx.Err())
	}
}

// cleanUp releases an ended lock at the server, in the background. The caller holds l.mu.
func (l *Lock) cleanUp() {
	class := cleanupClass{shard: l.shard, expired: !l.stray && !time.Now().Before(l.expiry())}
	l.client.cleanups.add(l.ctx, class, l.settings.releaseTimeout, l.releaseEnded)
}

func (l *Lock) releaseEnded(ctx context.Context) {
	err := l.quiet(ctx)
	if err == nil {
		err = l.client.release(ctx, l.lease, l.settings)
	}
	switch {
	case err != nil && !errors.Is(err, ErrLost):
		l.settings.logger.DebugContext(ctx, "cleanup of an ended lock failed", "key", l.lease.Key, "token", l.lease.Token, "error", err)
	case err != nil && errors.Is(l.Err(), ErrReleased) && l.left(l.client.clock.Now()) > 0:
		l.settings.logger.WarnContext(ctx, "lock revoked before its release reached the server", "key", l.lease.Key, "token", l.lease.Token)
	}
	l.gone()
}

// gone passes on the key's turn and removes the lock from the Client.
func (l *Lock) gone() {
	l.mu.Lock()
	l.passTurn()
	l.mu.Unlock()
	if l.settings.permits > 1 {
		l.client.semaphores.released(l)
	}
	l.client.drop(l)
}

// release retries until the server replies or ctx's deadline is reached. ErrLost counts as a loss
// only on the first attempt. On a retry, it is taken to mean that an earlier attempt succeeded.
func (c *Client) release(ctx context.Context, lease Lease, s *settings) error {
	over, _ := ctx.Deadline()
	values := context.WithoutCancel(ctx) // a call with one deadline costs less than one with two
	backoff := pace.Backoff{Min: s.releaseTimeout / 500, Max: s.releaseTimeout / 8}
	for try := 0; ; try++ {
		call := within(values, nil, s.releaseTimeout/3)
		if over.Before(call.deadline) {
			call.deadline = over
		}
		err := c.locker.Release(call, lease)
		call.end()
		switch {
		case err == nil:
			return nil
		case try > 0 && errors.Is(err, ErrLost):
			s.logger.InfoContext(ctx, "retried release found the lock gone; assuming that an earlier attempt released it",
				"key", lease.Key, "token", lease.Token)
			return nil
		case errors.Is(err, ErrLost), errors.Is(err, ErrClosed), errors.Is(err, errors.ErrUnsupported):
			return err
		}
		pause := pace.Jitter(backoff.Delay(try))
		if time.Until(over) <= pause {
			return err
		}
		pace.Sleep(context.Background(), pause) // a release outlives its caller
	}
}
