package casbackend

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backlog"
)

// A pause must not cost the caller its call. A deadline says in advance how much time there is, but a
// context that is canceled, such as that of an HTTP request, does not. So once a pause that nobody has
// asked for has cost a call, the Backend remembers the key. Only Release then makes such pauses, after
// the work is done, and it keeps them within the time that the lost call had. A process that
// keeps being refused has asked for whole pauses, so its notice makes the Backend forget the key.

// limitLifetime is how long a key's limit is remembered after the lost call. That call may have been
// canceled by chance, so it must not shorten the pauses for good.
const limitLifetime = time.Hour

// hasLeft reports whether the caller of a request has given up. A lock's own context does not count,
// because it always ends before the release.
func hasLeft(ctx context.Context) bool {
	caller := backlog.Caller(ctx)
	return caller.Err() != nil && !errors.Is(context.Cause(caller), locker.ErrReleased)
}

// noteLostCall records that a call which began at called has given up during a pause, or after one.
func (b *Backend) noteLostCall(key string, called time.Time) { b.limits.put(key, time.Since(called)) }

// hiddenLimit returns how long the caller is assumed to wait, whatever its deadline. It returns false if
// no pause has recently cost a call for the key, or this caller cannot give up.
func (b *Backend) hiddenLimit(ctx context.Context, key string) (limit time.Duration, ok bool) {
	if backlog.Caller(ctx).Done() == nil {
		return 0, false
	}
	return b.limits.get(key)
}

// shareUntil returns how much of the time from began to a caller's deadline a pause may take. The rest
// is for what the caller does after the release, and for a timer that fires late.
func shareUntil(deadline, began time.Time) time.Duration {
	return (deadline.Sub(began) - timerSlack) / 2
}
