package casbackend

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/locker/locker/casbackend/internal/fairness"
	"github.com/locker/locker/internal/pace"
)

// This file stores the notices of package fairness.
//
// A notice is a record of its own, so that only holders write the lock's record. It has no TTL, so
// the rest of this package treats it as a free key, leaves it out of List and deletes it in time.
// Its Holder is the token of the grant that the waiter saw last.

func noticeKey(key string) string {
	return fmt.Sprintf("%s%x-waiter", recordPrefix, sha256.Sum256([]byte(key)))
}

func parseNotice(e Entry) fairness.Notice {
	behind, err := strconv.ParseUint(e.Holder, 10, 64)
	if err != nil {
		return fairness.Notice{}
	}
	return fairness.Notice{Behind: behind, Age: e.Now.Sub(e.Written)}
}

// noticeLifetime is how long a notice counts: as long as the collector is sure to leave it alone.
func (b *Backend) noticeLifetime() time.Duration {
	if _, ok := b.store.(Deleter); ok {
		return retention
	}
	return pruneRetention
}

// readNotice returns the key's notice. If the store is slow or fails, there is none.
func (b *Backend) readNotice(ctx context.Context, key string) fairness.Notice {
	limit := pace.Silence
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/3) // the caller has more to do
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	e, err := b.get(ctx, noticeKey(key))
	if err != nil {
		return fairness.Notice{}
	}
	return parseNotice(e)
}

// postNotice says that this process waits behind the grant with the token, unless another waiter has
// just done so.
func (b *Backend) postNotice(ctx context.Context, key string, behind uint64) {
	err := b.attempt(ctx, noticeKey(key), func(ctx context.Context, e Entry) error {
		if b.fairness.Suffices(parseNotice(e), behind) {
			return nil
		}
		rec := Record{Holder: strconv.FormatUint(behind, 10), Token: e.nextToken()}
		_, err := b.put(ctx, noticeKey(key), e.Version, rec)
		return err
	})
	failed := err != nil && !errors.Is(err, ErrConflict) // after a conflict, another waiter has posted
	if failed && ctx.Err() == nil {
		b.opts.Logger.DebugContext(ctx, "cannot tell the lock's holder that this process is waiting",
			"backend", b.opts.Name, "key", key, "error", err)
	}
}

func (b *Backend) postInBackground(key string, behind uint64) {
	b.gate.Go(func(ctx context.Context) { b.postNotice(ctx, key, behind) })
}
