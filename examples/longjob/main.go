// Longjob shows a job that outlives its TTL and then loses its lock in a network partition. The job
// is canceled before the next worker starts, and compensates.
//
// It needs no server: both workers share a store in memory, and the partition is simulated.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

const (
	key         = "import"
	ttl         = time.Second
	margin      = 400 * time.Millisecond // the time that a job gets to stop
	partitionAt = 2100 * time.Millisecond
)

func main() {
	if err := run(context.Background(), os.Stdout); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, out io.Writer) error {
	start, logger := time.Now(), log.New(out, "", 0)
	say := func(format string, args ...any) {
		logger.Printf("%.1fs  %s", time.Since(start).Seconds(), fmt.Sprintf(format, args...))
	}

	store := membackend.NewStore()
	conn := &connection{Locker: store.Locker()}
	a, err := locker.New(conn, locker.WithTTL(ttl), locker.WithMargin(margin), locker.WithReleaseTimeout(margin))
	if err != nil {
		return err
	}
	defer a.Close()
	b, err := locker.New(store.Locker())
	if err != nil {
		return err
	}
	defer b.Close()

	successor := func(ctx context.Context, lock *locker.Lock) error {
		say("B acquires the lock with token %d", lock.Token())
		return ctx.Err()
	}
	successorDone := make(chan error, 1)

	job := func(ctx context.Context, lock *locker.Lock) error {
		say("A acquires the lock with token %d and a TTL of %v; B waits", lock.Token(), ttl)
		go func() { successorDone <- b.Do(context.WithoutCancel(ctx), key, successor) }()

		progress, partition := time.NewTimer(ttl*3/2), time.NewTimer(partitionAt)
		for {
			select {
			case <-progress.C:
				say("A is still working, because its lock is renewed")
			case <-partition.C:
				conn.down.Store(true)
				say("A loses its connection to the lock server")
			case <-ctx.Done():
				say("A is canceled: %v", context.Cause(ctx))
				return ctx.Err()
			}
		}
	}
	undo := func(_ context.Context, lost *locker.LostError) error {
		say("A compensates for its work under token %d", lost.Token)
		return nil
	}

	if err := a.Do(ctx, key, job, locker.WithCompensation(undo)); !errors.Is(err, locker.ErrLost) {
		return fmt.Errorf("expected a lost lock: %w", err)
	}
	return <-successorDone
}

// connection is a Locker whose renewals and releases fail while down is set.
type connection struct {
	locker.Locker
	down atomic.Bool
}

func (c *connection) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	if c.down.Load() {
		return locker.Lease{}, locker.ErrUnavailable
	}
	return c.Locker.Extend(ctx, lease)
}

func (c *connection) Release(ctx context.Context, lease locker.Lease) error {
	if c.down.Load() {
		return locker.ErrUnavailable
	}
	return c.Locker.Release(ctx, lease)
}
