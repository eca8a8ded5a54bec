package casbackend

import (
	"context"
	"time"
)

const (
	retention       = 2 * attemptTimeout // how long a record outlives its lease
	collectInterval = 10 * time.Second
)

// collect deletes unused records until ctx is done.
func (b *Backend) collect(ctx context.Context, store Deleter) {
	tick := time.NewTicker(collectInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		// A batch that is smaller than the one before has caught up with new expiries.
		for previous := 1; ctx.Err() == nil; {
			n := b.collectBatch(ctx, store)
			if n < previous {
				break
			}
			previous = n
		}
	}
}

// collectBatch deletes one batch of unused records and returns its size, or 0 if it failed.
func (b *Backend) collectBatch(ctx context.Context, store Deleter) int {
	bounded, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	entries, err := store.Expired(bounded, retention)
	if err == nil && len(entries) > 0 {
		// A create that is still in flight took its token from the clock before the record was written.
		var floor uint64
		for _, e := range entries {
			floor = max(floor, e.Token, micros(e.Written))
		}
		err = store.Delete(bounded, entries, floor)
	}
	if err == nil {
		return len(entries)
	}
	if ctx.Err() == nil {
		b.opts.Logger.WarnContext(ctx, "cannot delete unused lock records", "backend", b.opts.Name, "error", err)
	}
	return 0
}
