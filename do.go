package locker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"
)

// DoError is returned by [Client.Do] and [Client.DoAll] if a lock was lost, even if the work
// succeeded. It matches [ErrLost] and wraps Work and Compensation.
type DoError struct {
	Lost         *LostError
	Work         error // the result of the work
	Compensation error // the result of the compensation; nil if none was set
}

// Error describes the loss and any errors from the work and the compensation.
func (e *DoError) Error() string {
	var b strings.Builder
	b.WriteString(e.Lost.Error())
	if e.Work != nil {
		fmt.Fprintf(&b, "; work: %v", e.Work)
	}
	if e.Compensation != nil {
		fmt.Fprintf(&b, "; compensation: %v", e.Compensation)
	}
	return b.String()
}

// Unwrap returns the errors that are not nil.
func (e *DoError) Unwrap() []error {
	errs := []error{e.Lost}
	for _, err := range []error{e.Work, e.Compensation} {
		if err != nil {
			errs = append(errs, err)
		}
	}
	return errs
}

// Do acquires the lock, runs work while renewing it, and releases it. The context passed to work is
// canceled when ctx is done or the lock is lost; [context.Cause] says which. If renewal fails, that
// happens before another process can acquire the lock. [WithMargin] sets how long before.
//
// Do always waits for work to return. Its result is:
//
//   - The error of [Client.Acquire], if the lock was not acquired. Then work has not run.
//   - The error of work, if the lock was valid until work returned. A timeout during the release is
//     only logged: it is not a lost lock, and does not trigger compensation.
//   - A *DoError that matches ErrLost, if the lock was lost, even if work returned nil.
//     The compensation has then run once.
//
// Once ctx is done, Do stops waiting for a release that has taken more than a second, unless
// [WithReleaseTimeout] is set. The release goes on in the background, and Close and Shutdown wait for it.
// If it then finds the lock gone, that is only logged.
//
// Canceling ctx is not a loss. If work panics, the lock is released and the panic continues.
func (c *Client) Do(ctx context.Context, key string, work func(ctx context.Context, lock *Lock) error, opts ...DoOption) error {
	key = strings.Clone(key)
	return c.do(ctx, key, work, opts, func(s *settings) (*Lock, error) { return c.acquire(ctx, OpDo, key, s) })
}

// do implements Do for the lock on key that obtain returns.
func (c *Client) do(
	ctx context.Context, key string, work func(context.Context, *Lock) error, opts []DoOption, obtain func(*settings) (*Lock, error),
) error {
	s, err := with(c.defaults, opts)
	if err == nil && work == nil {
		err = errors.New("the work function is nil")
	}
	if err != nil {
		return &Error{Op: "do", Key: key, Err: err}
	}
	if err := c.begin(&c.doCalls); err != nil {
		return &Error{Op: "acquire", Key: key, Err: err}
	}
	defer c.doCalls.Done()
	lock, err := obtain(s)
	if err != nil {
		return err
	}
	return lock.run(ctx, work)
}

var errPanicked = errors.New("the work panicked or ended its goroutine")

// run runs work, releases the lock, and compensates if it was lost.
func (l *Lock) run(ctx context.Context, work func(context.Context, *Lock) error) (err error) {
	workCtx, cancel := l.Bind(ctx)
	err = errPanicked // unless work returns
	defer func() {    // runs even if work panics
		cancel()
		lost := l.finish(ctx, err)
		if lost != nil {
			compensation := l.compensate(ctx, lost, err, []*Lock{l})
			err = &DoError{Lost: lost, Work: err, Compensation: compensation}
		}
	}()
	return work(workCtx, l)
}

// finish releases the lock after the work. It returns the loss, if there was one.
func (l *Lock) finish(ctx context.Context, work error) *LostError {
	var err error
	if work != nil && l.keepAs != nil {
		// The caller may retry as soon as Do returns, and would find its ticket gone. So it has to wait.
		err = l.endOnce(context.Background(), work, func() error {
			return l.warnIfUnconfirmed(ctx, "the lock may not have been kept for the ticket's next use", l.keepTicket(ctx))
		})
	} else {
		err = l.endOnce(l.settings.releaseWait(ctx), work, func() error {
			return l.warnIfUnconfirmed(ctx, "release not confirmed after the work finished; the lock will expire", l.giveUp(ctx, l.settings.minHold))
		})
	}
	lost, _ := errors.AsType[*LostError](err)
	return lost
}

// warnIfUnconfirmed logs an error that Do does not return, and passes it on. A loss is reported elsewhere.
func (l *Lock) warnIfUnconfirmed(ctx context.Context, message string, err error) error {
	_, lost := errors.AsType[*LostError](err)
	if err != nil && !lost {
		l.client.warnings.warn(ctx, l.settings.logger, message, slog.String("key", l.Key()), slog.Uint64("token", l.Token()), slog.Any("error", err))
	}
	return err
}

type tokensKey struct{}

// CompensationTokens returns the token of every lock that the work held, by [Lock.Key]. The context is
// the one passed to a compensation; for any other, the result is nil. After [Client.DoAll], use it to
// undo the writes under all keys, and not only those under the key that was lost.
func CompensationTokens(ctx context.Context) map[string]uint64 {
	tokens, _ := ctx.Value(tokensKey{}).(map[string]uint64)
	return tokens
}

// compensate runs the compensation, if there is one, for work that held l among all.
func (l *Lock) compensate(ctx context.Context, lost *LostError, work error, all []*Lock) error {
	if l.settings.compensate == nil {
		return nil
	}
	tokens := make(map[string]uint64, len(all))
	for _, held := range all {
		tokens[held.Key()] = held.Token()
	}
	ctx = context.WithValue(context.WithoutCancel(ctx), tokensKey{}, tokens)
	ctx, cancel := context.WithTimeout(ctx, compensationTimeout)
	defer cancel()
	start := time.Now()
	err := l.settings.compensate(ctx, lost)
	l.observe(Event{Kind: EventCompensate, Duration: time.Since(start), Reason: lost.Reason, Err: err, Work: work})
	return err
}
