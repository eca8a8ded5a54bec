package casbackend

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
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
	failures  int // scans in a row that have failed, and that no outage explains
}

// startCollector deletes one batch and continues in the background, if the store can delete.
func (b *Backend) startCollector(ctx context.Context) {
	c := &collector{Backend: b}
	switch store := b.store.(type) {
	case Deleter:
		c.retention = retention
		c.expired = store.Expired
		c.remove = b.deleteBelowFloor
	case Pruner:
		c.retention = pruneRetention
		c.expired = store.Expired
		c.remove = b.prune
		b.prunes = true
	default:
		return
	}
	c.retention += b.allowance
	deleted := c.collectBatch(ctx)
	if len(deleted) > 0 { // there may be more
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

// scansPerWrite is how many scans follow a write. They are half a retention period apart, so the last
// one finds a released record old enough to delete.
const scansPerWrite = 3

// run deletes unused records until ctx is done. It pauses once this Backend's last write is old
// enough to have been deleted, so that an idle client sends nothing.
func (c *collector) run(ctx context.Context) {
	scansLeft := 0
	for ctx.Err() == nil {
		if scansLeft == 0 {
			select {
			case <-c.wrote:
				scansLeft = scansPerWrite
			case <-ctx.Done():
			}
		}
		pace.Sleep(ctx, c.retention/2)
		select {
		case <-c.wrote:
			scansLeft = scansPerWrite // this scan comes too soon after the write to count
		default:
			scansLeft--
		}
		c.scan(ctx)
	}
}

// scan deletes batches of unused records for as long as that makes progress.
func (c *collector) scan(ctx context.Context) {
	var previous []Entry
	for ctx.Err() == nil {
		batch := c.collectBatch(ctx)
		empty := len(batch) == 0
		// A batch that repeats was not deleted, as under row-level security without a policy for DELETE.
		undeletable := startAlike(batch, previous)
		// A Deleter's batch that is smaller than the one before has caught up with new expiries.
		// A Pruner filters a listing, so the sizes of its batches mean nothing.
		caughtUp := !c.prunes && len(batch) < len(previous)
		if empty || undeletable || caughtUp {
			return
		}
		previous = batch
	}
}

// collectBatch deletes one batch of unused records and returns it, or nil if it failed.
func (c *collector) collectBatch(ctx context.Context) []Entry {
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
		c.failures = 0
		return entries
	}
	if ctx.Err() != nil {
		return nil
	}
	level := slog.LevelWarn
	mayPass := bounded.Err() != nil || isOutage(err)
	if mayPass {
		c.countFailure(ctx)
	}
	if mayPass && c.failures < failuresBeforeWarning { // a later scan may delete the records
		level = slog.LevelDebug
	}
	c.opts.Logger.Log(ctx, level, "cannot delete unused lock records", "backend", c.opts.Name, "error", err)
	return nil
}

// failuresBeforeWarning is high enough that an outage which ends just after a scan causes no warning.
const failuresBeforeWarning = 3

// countFailure counts a failed scan, and starts over if the store fails a read too. A scan of a large
// table can time out on a healthy server every time. The first failure needs no read, which would delay New.
func (c *collector) countFailure(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, pace.Silence)
	defer cancel()
	c.failures++
	if c.failures > 1 && c.probe(ctx) != nil {
		c.failures = 0
	}
}

// isOutage reports whether err can pass by itself. A Store need not mark a network error as such.
func isOutage(err error) bool {
	_, network := errors.AsType[*net.OpError](err)
	return network || errors.Is(err, locker.ErrUnavailable) || errors.Is(err, ErrTransient)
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
	margin := pruneRetention/2 + b.allowance // how far the clock can be set back without harm
	entries = slices.DeleteFunc(entries, func(e Entry) bool {
		return e.Token >= micros(e.Now.Add(-margin))
	})
	return entries, inParallel(len(entries), func(i int) error {
		if err := b.store.(Pruner).Prune(ctx, entries[i].Key, entries[i].Version); !errors.Is(err, ErrConflict) {
			return err
		}
		return nil
	})
}
