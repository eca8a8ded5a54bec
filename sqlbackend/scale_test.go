package sqlbackend_test

import (
	"flag"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
)

var oneOffKeys = flag.Int64("keys", 2000, "number of keys in TestOneOffKeysAreDeleted")

func TestOneOffKeysAreDeleted(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, d := range []database{startPostgres(t), startMariaDB(t)} {
		t.Run(string(d.dialect), d.testOneOffKeys)
	}
}

func (d database) testOneOffKeys(t *testing.T) {
	t.Parallel()
	b := open(t, d.url, locker.Config{})
	var used atomic.Int64
	var workers sync.WaitGroup
	t.Cleanup(workers.Wait)
	for range 6 {
		workers.Go(func() {
			for n := used.Add(1); n <= *oneOffKeys; n = used.Add(1) {
				lease, err := b.Acquire(t.Context(), request(strconv.FormatInt(n, 10)))
				if err == nil {
					err = b.Release(t.Context(), lease)
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	peak := 0
	for rows := 0; used.Load() < *oneOffKeys && !t.Failed() || rows > 1; { // the floor stays
		time.Sleep(time.Second)
		rows = d.count(t, "locker_leases")
		peak = max(peak, rows)
		overdue, err := b.Store().Expired(t.Context(), time.Minute)
		if err != nil || len(overdue) > 0 {
			t.Fatalf("%d rows are left a minute after their release: %v", len(overdue), err)
		}
	}
	t.Logf("%d keys took at most %d rows", *oneOffKeys, peak)
}
