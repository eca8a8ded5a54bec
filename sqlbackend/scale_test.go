package sqlbackend_test

import (
	"flag"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

var (
	oneOffKeys = flag.Int64("keys", 2000, "number of keys in TestOneOffKeysAreDeleted")
	heldLocks  = flag.Int("locks", 1000, "number of locks in TestHeldLocksSurviveStall")
)

// At this latency the pool could not renew the locks one by one.
func TestHeldLocksSurviveStall(t *testing.T) {
	servertest.Long(t)
	each(t, allServers, func(t *testing.T, d database) {
		network := newNetwork(t)
		b := open(t, d.url, locker.Config{Dial: network.DialContext})
		before := liveHeap()
		locks := hold(t, b, *heldLocks)
		network.Delay(25*time.Millisecond, 25*time.Millisecond)
		awaitRenewal(t, locks)
		check(t, d.server.Pause(t.Context()))
		time.Sleep(4 * time.Second)
		t.Logf("%d bytes of heap per lock, if no other test is running", (liveHeap()-before)/len(locks))
		requests := network.Naming("/* locker")
		check(t, d.server.Resume(t.Context()))
		start := time.Now()
		awaitRenewal(t, locks)
		t.Logf("every lock was renewed within %v, with %d statements", time.Since(start), requests())
		if n := requests(); n > int64(len(locks)) {
			t.Errorf("renewing %d locks took %d statements", len(locks), n)
		}
	})
}

func liveHeap() int {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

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
