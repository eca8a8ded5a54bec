// Longjob shows a job that outlives its TTL and then loses its lock in a network partition. The job
// is canceled before the next worker starts. That worker recovers and resumes it.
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
	"strconv"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/job"
	"github.com/locker/locker/membackend"
)

const (
	ttl         = time.Second
	margin      = 400 * time.Millisecond // the time that a job gets to stop
	pages       = 3
	pageTime    = 900 * time.Millisecond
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
	conn := &connection{Backend: store.Locker()}
	a, err := locker.New(conn, locker.WithHolder("A"),
		locker.WithTTL(ttl), locker.WithMargin(margin), locker.WithReleaseTimeout(margin))
	if err != nil {
		return err
	}
	defer shutdown(a)
	b, err := locker.New(store.Locker(), locker.WithHolder("B"))
	if err != nil {
		return err
	}
	defer shutdown(b)

	importJob := job.Job{
		Key: "import",
		Recover: func(_ context.Context, run *job.Run) error {
			say("%s gets the lock and sees that %s did not finish", run.Lock.Holder(), run.Previous.Holder)
			return nil
		},
		Work: func(ctx context.Context, run *job.Run) error {
			worker := run.Lock.Holder()
			done, _ := strconv.Atoi(string(run.Resume)) // 0 without a checkpoint
			say("%s starts at page %d with token %d", worker, done+1, run.Lock.Token())
			for page := done + 1; page <= pages; page++ {
				select {
				case <-time.NewTimer(pageTime).C:
				case <-ctx.Done():
					say("%s is canceled: %v", worker, context.Cause(ctx))
					return ctx.Err()
				}
				if err := run.Save(ctx, []byte(strconv.Itoa(page))); err != nil {
					return err
				}
				say("%s has imported page %d of %d", worker, page, pages)
			}
			return nil
		},
	}

	successor := make(chan error, 1)
	time.AfterFunc(pageTime, func() { successor <- importJob.Do(ctx, b) })
	time.AfterFunc(partitionAt, func() {
		conn.down.Store(true)
		say("A loses its connection to the lock server")
	})
	if err := importJob.Do(ctx, a); !errors.Is(err, locker.ErrLost) {
		return fmt.Errorf("expected a lost lock: %w", err)
	}
	return <-successor
}

func shutdown(client *locker.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	_ = client.Shutdown(ctx)
}

// connection is a backend whose renewals, releases and record writes fail while down is set.
type connection struct {
	*membackend.Backend
	down atomic.Bool
}

func (c *connection) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	if c.down.Load() {
		return locker.Lease{}, locker.ErrUnavailable
	}
	return c.Backend.Extend(ctx, lease)
}

func (c *connection) Release(ctx context.Context, lease locker.Lease) error {
	if c.down.Load() {
		return locker.ErrUnavailable
	}
	return c.Backend.Release(ctx, lease)
}

func (c *connection) WriteRecord(ctx context.Context, rec locker.Record) error {
	if c.down.Load() {
		return locker.ErrUnavailable
	}
	return c.Backend.WriteRecord(ctx, rec)
}
