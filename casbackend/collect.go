package casbackend

import (
	"context"
	"errors"
	"slices"
	"time"
)

// How long a record outlives its lease. A Pruner's records stay longer, because creating one again
// takes more requests, and because only the clock keeps their tokens increasing.
const (
	retention      = 2 * attemptTimeout
	pruneRetention = 10 * time.Minute
)

// collector deletes unused records. It scans the store twice in each retention period.
type collector struct {
	*Backend
	retention time.Duration
	expired   func(context.Context, time.Duration) ([]Entry, error)
	remove    func(context.Context, []Entry) (removed []Entry, _ error)
}

// startCollector deletes one batch and continues in the background, if the store can delete.
func (b *Backend) startCollector(ctx context.Context) {
	c := collector{Backend: b}
	switch store := b.store.(type) {
	case Deleter:
		c.retention, c.expired, c.remove = retention, store.Expired, b.deleteBelowFloor
	case Pruner:
		c.retention, c.expired, c.remove = pruneRetention, store.Expired, b.prune
		b.prunes = true
	default:
		return
	}
	c.retention += b.allowance
	if len(c.collectBatch(ctx)) > 0 {
		b.wakeCollector()
	}
	b.gate.Go(c.run)
}

func (b *Backend) wakeCollector() {
	select {
	case b.wrote <- struct{}{}:
	default:
	}
}

// run deletes unused records until ctx is done. It pauses once this Backend's last write is old
// enough to have been deleted, so that an idle client sends nothing.
func (c collector) run(ctx context.Context) {
	const rounds = 3 // after each write
	for left := 0; ctx.Err() == nil; left-- {
		if left == 0 {
			select {
			case <-c.wrote:
				left = rounds
			case <-ctx.Done():
			}
		}
		sleep(ctx, c.retention/2)
		select {
		case <-c.wrote:
			left = rounds + 1
		default:
		}
		for previous := []Entry(nil); ctx.Err() == nil; {
			batch := c.collectBatch(ctx)
			// A batch that repeats was not deleted, as under row-level security without a policy for
			// DELETE. A Deleter's batch that is smaller than the one before has caught up with new
			// expiries. A Pruner filters a listing, so the sizes of its batches mean nothing.
			if len(batch) == 0 || previous != nil && batch[0].Key == previous[0].Key || !c.prunes && len(batch) < len(previous) {
				break
			}
			previous = batch
		}
	}
}

// collectBatch deletes one batch of unused records and returns it, or nil if it failed.
func (c collector) collectBatch(ctx context.Context) []Entry {
	bounded, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	entries, err := c.expired(bounded, c.retention)
	if err == nil {
		err = verifyExpired(entries)
	}
	if err == nil && len(entries) > 0 {
		entries, err = c.remove(bounded, entries)
	}
	if err == nil {
		return entries
	}
	if ctx.Err() == nil {
		c.opts.Logger.WarnContext(ctx, "cannot delete unused lock records", "backend", c.opts.Name, "error", err)
	}
	return nil
}

func (b *Backend) deleteBelowFloor(ctx context.Context, entries []Entry) ([]Entry, error) {
	// A create that is still in flight took its token from the clock before the record was written.
	var floor uint64
	for _, e := range entries {
		floor = max(floor, e.Token, micros(b.withAllowance(e).Written))
	}
	return entries, b.store.(Deleter).Delete(ctx, entries, floor)
}

// prune keeps a record whose token is not well behind the clock, which supplies the key's next token.
func (b *Backend) prune(ctx context.Context, entries []Entry) ([]Entry, error) {
	entries = slices.DeleteFunc(entries, func(e Entry) bool {
		return e.Token >= micros(e.Now.Add(-pruneRetention/2-b.allowance))
	})
	return entries, inParallel(len(entries), func(i int) error {
		if err := b.store.(Pruner).Prune(ctx, entries[i].Key, entries[i].Version); !errors.Is(err, ErrConflict) {
			return err
		}
		return nil
	})
}
