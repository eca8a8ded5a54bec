package job

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/lockinfo"
	"github.com/locker/locker/internal/pace"
)

// Limits on one access to the record.
const (
	attemptTimeout = 5 * time.Second
	retryTimeout   = time.Minute
)

// routineEvent is longer than an election or a pause that a lock with the default TTL survives.
const routineEvent = 15 * time.Second

// recordBackoff spaces the attempts to reach a record during an outage.
var recordBackoff = pace.Backoff{Min: 100 * time.Millisecond, Max: 2 * time.Second}

// withoutRetries returns a context with which retry makes one attempt.
func withoutRetries(ctx context.Context) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	return ctx
}

// retry calls access once, and again after a retryable error while the lock is valid. It gives up
// when ctx is done or retryTimeout has passed.
//
// Once the work has succeeded, giving up would make it run again. Then retry goes on for retryTimeout
// even if ctx is done, and beyond that during an outage until ctx is done. It warns once if that
// outlasts a routine event, because the key stays locked and nothing else shows why.
func (r *runner) retry(ctx context.Context, access func(context.Context) error) error {
	parent := ctx
	if r.workDone {
		parent = context.WithoutCancel(ctx)
	}
	limited, stop := context.WithTimeout(parent, retryTimeout)
	defer stop()
	var outage error
	began, expiry := time.Now(), r.lock.Deadline()
	mayWarn := r.workDone
	for retry := 0; ; retry++ {
		sent := time.Now()
		attempt, cancel := context.WithTimeout(context.WithoutCancel(ctx), attemptTimeout)
		err := access(attempt)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, locker.ErrUnavailable) {
			err = fmt.Errorf("%w: %w", locker.ErrUnavailable, err)
		}
		if errors.Is(err, locker.ErrStaleToken) && outage != nil { // the earlier attempt may have taken effect
			return fmt.Errorf("%w, after: %w", err, outage)
		}
		if err == nil || !r.retryable(err) {
			return err
		}
		outage = err
		if mayWarn && sent.After(routineUntil(err, began, expiry)) {
			lockinfo.Logger(ctx).WarnContext(ctx, "the job has succeeded, but that cannot be recorded yet; "+
				"the key stays locked during the retries, and the job may run again if they end", "key", r.job.Key, "error", err)
			mayWarn = false
		}
		due := time.NewTimer(pace.Jitter(recordBackoff.Delay(retry))).C
		unlimited := r.workDone && errors.Is(err, locker.ErrUnavailable)
		if unlimited && r.await(ctx, due) {
			continue
		}
		if !r.await(limited, due) {
			return err
		}
	}
}

// routineUntil returns until when failures with err can be a routine event. A server that does not reply
// may be paused, which is routine until the lock expires. Expiry is its deadline when the failures began.
func routineUntil(err error, began, expiry time.Time) time.Time {
	until := began.Add(routineEvent)
	if errors.Is(err, context.DeadlineExceeded) && expiry.After(until) {
		return expiry
	}
	return until
}

// await reports whether due fires before ctx is done or the lock ends.
func (r *runner) await(ctx context.Context, due <-chan time.Time) bool {
	select {
	case <-due:
		return true
	case <-ctx.Done():
		return false
	case <-r.lock.Done():
		return false
	}
}

// retryable reports whether an access that has failed with err should be repeated.
//
// An unknown error can be a mistake in the configuration, which should fail promptly, or an outage in
// a proxy's own words. It is retried only once the work has succeeded.
func (r *runner) retryable(err error) bool {
	if errors.Is(err, locker.ErrUnavailable) {
		return true
	}
	return r.workDone && !isPermanent(err)
}

// permanentError is implemented by the errors with which backends report a missing permission or table.
type permanentError interface {
	error
	Permanent() bool
}

// isPermanent reports whether err is a refusal that is certain to last.
func isPermanent(err error) bool {
	for _, refusal := range []error{locker.ErrStaleToken, locker.ErrClosed, errors.ErrUnsupported, fs.ErrPermission} {
		if errors.Is(err, refusal) {
			return true
		}
	}
	refusal, ok := errors.AsType[permanentError](err)
	return ok && refusal.Permanent()
}
