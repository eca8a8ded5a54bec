//go:build linux || darwin

package filebackend_test

import (
	"errors"
	"os"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/filebackend"
	"github.com/locker/locker/internal/test/faketime"
)

// These tests run on a fake clock, which needs a mailbox without a watch. Leases still expire by the
// real boot clock.

// enqueue starts a request that waits for the key "job", and returns the channel for its result.
func enqueue(t *testing.T, b *filebackend.Backend, id string) <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := b.Acquire(t.Context(), locker.Request{Key: "job", ID: id, TTL: time.Hour})
		result <- err
	}()
	synctest.Wait()
	return result
}

func holdForAnHour(t *testing.T, b *filebackend.Backend) locker.Lease {
	req := request("job")
	req.TTL = time.Hour
	return acquire(t, b, req)
}

// Decoding a queue entry allocates, so allocations count the entries that an idle waiter reads.
func TestWaitingCostsTheSameAtAnyQueueLength(t *testing.T) {
	filebackend.NoWatches(t)
	allocations := func(ahead int) uint64 {
		var before, after runtime.MemStats
		faketime.Test(t, func(t *testing.T) {
			b := open(t, lockFolder(t))
			holdForAnHour(t, b)
			filebackend.Crowd(t, b, "job", ahead)
			filebackend.Deafen(t, b)
			enqueue(t, b, "idle")
			runtime.ReadMemStats(&before)
			time.Sleep(5 * time.Minute)
			runtime.ReadMemStats(&after)
		})
		return after.Mallocs - before.Mallocs
	}
	if short, long := allocations(10), allocations(1000); long > short*3/2 {
		t.Errorf("waiting allocated %d times behind 10 requests, and %d times behind 1,000", short, long)
	}
}

// A waiter rarely reads a long queue, but that must not delay what it has to notice.
func TestWaiterInLongQueue(t *testing.T) {
	filebackend.NoWatches(t)
	for _, tt := range []struct {
		name   string
		deaf   bool
		free   func(t *testing.T, b *filebackend.Backend, held locker.Lease) error
		within time.Duration
	}{
		{"release", false, func(t *testing.T, b *filebackend.Backend, held locker.Lease) error {
			return b.Release(t.Context(), held)
		}, 50 * time.Millisecond},
		{"lost notification", true, func(t *testing.T, b *filebackend.Backend, held locker.Lease) error {
			return b.Release(t.Context(), held)
		}, time.Second},
		{"expiry", true, func(t *testing.T, b *filebackend.Backend, held locker.Lease) error {
			return filebackend.Expire(t.Context(), b, held.Key)
		}, time.Second},
		{"deleted state", true, func(_ *testing.T, b *filebackend.Backend, held locker.Lease) error {
			return os.Remove(filebackend.StateFile(b, held.Key))
		}, time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				b := open(t, lockFolder(t))
				held := holdForAnHour(t, b)
				result := enqueue(t, b, "first")
				filebackend.Crowd(t, b, "job", 500)
				if tt.deaf {
					filebackend.Deafen(t, b)
				}
				time.Sleep(2500 * time.Millisecond) // it has seen the long queue
				began := time.Now()
				must(t, errors.Join(tt.free(t, b, held), <-result))
				if took := time.Since(began); took > tt.within {
					t.Errorf("granted after %v, want at most %v", took, tt.within)
				}
			})
		})
	}
}

// The holder of a full mailbox empties it, and still learns of a revocation that was dropped.
func TestMailboxIsEmptied(t *testing.T) {
	filebackend.NoWatches(t)
	faketime.Test(t, func(t *testing.T) {
		b := open(t, lockFolder(t))
		req, lost := request("job"), make(chan locker.Reason, 1)
		req.Lost = func(reason locker.Reason) { lost <- reason }
		held := acquire(t, b, req)
		enqueue(t, b, "next")
		mailbox := filebackend.MailboxOf(b, "job", "next")
		must(t, os.Truncate(mailbox, 2<<20)) // too full for more notifications
		must(t, b.Break(t.Context(), locker.Holding{Key: held.Key, Token: held.Token}))
		time.Sleep(100 * time.Millisecond)
		if info, err := os.Stat(mailbox); err != nil || info.Size() != 0 || len(lost) != 1 {
			t.Errorf("the mailbox is %+v (%v), and %d losses were reported; want it empty, and 1", info, err, len(lost))
		}
	})
}
