package pgbackend_test

import (
	"bytes"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// This test is not parallel, because it measures the whole process.
func TestManyLocks(t *testing.T) {
	servertest.Long(t)
	const locks, ttl = 1000, 5 * time.Second
	rawURL := shared(t)
	look := direct(t, rawURL)
	client, err := locker.New(open(t, rawURL+"&application_name=many"), locker.WithTTL(ttl))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	keys, held := make([]string, locks), make([]*locker.Lock, locks)
	for i := range keys {
		keys[i] = strconv.Itoa(i)
	}
	holdAll := func(n int) {
		var acquiring sync.WaitGroup
		for from := range 10 {
			acquiring.Go(func() {
				for i := from; i < n; i += 10 {
					held[i] = hold(t, client, keys[i])
				}
			})
		}
		acquiring.Wait()
		if t.Failed() {
			t.FailNow()
		}
	}
	releaseAll := func(n int) {
		for _, lock := range held[:n] {
			if err := lock.Release(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
	holdAll(50)
	releaseAll(50)
	clear(held)
	goroutines, before := footprint()
	holdAll(locks)
	_, after := footprint()
	eventually(t, "the locks run at most 10 more goroutines", func() bool { // renewals may be in flight
		return runtime.NumGoroutine()-goroutines <= 10
	})
	each := (after - before) / locks
	t.Logf("each lock costs %d bytes of heap", each)
	if each > 3000 {
		t.Errorf("each lock costs %d bytes of heap", each)
	}
	for deadline := time.Now().Add(ttl * 4 / 5); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		got := column(t, look, "SELECT application_name FROM pg_stat_activity WHERE application_name LIKE 'locker % many'")
		if len(got) > 2 {
			t.Fatalf("%d locks use the sessions %q: want at most 2", locks, got)
		}
	}
	releaseAll(locks)
}

func footprint() (goroutines, heap int) {
	runtime.GC()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return runtime.NumGoroutine(), int(stats.HeapAlloc)
}

func TestLocksShareHeartbeats(t *testing.T) {
	t.Parallel()
	const locks = 500
	var heartbeats atomic.Int64
	l := tap(t, shared(t), func(_ *tapped, p []byte) ([]byte, error) {
		heartbeats.Add(int64(bytes.Count(p, []byte("EXECUTE locker_ping"))))
		return p, nil
	})
	var leases []locker.Lease
	for i := range locks {
		leases = append(leases, acquire(t, l, request(strconv.Itoa(i))))
	}
	began := time.Now()
	for _, lease := range leases {
		if fresh, err := l.Extend(t.Context(), lease); err != nil || fresh.Start.Before(began) {
			t.Fatalf("Extend = %+v, %v", fresh, err)
		}
	}
	if n := heartbeats.Load(); n > locks/10 {
		t.Errorf("%d locks took %d heartbeats", locks, n)
	}
}

func TestManyTTLs(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	admin := direct(t, shared(t))
	for _, c := range []struct {
		name, params string
		step         time.Duration
		release      bool
		want         int
	}{
		{"sequential", "", time.Minute, true, 2},
		{"similar", "", time.Millisecond, false, 2},
		{"different", "", time.Minute, false, 6},
		{"capped", "&max_conns=3", time.Minute, false, 2},
	} {
		l := open(t, shared(t)+c.params+"&application_name="+c.name)
		for i := range 150 {
			ttl := long + time.Duration(i)*c.step
			lease := acquire(t, l, withTTL(request(fmt.Sprint(c.name, i)), ttl))
			if lease.TTL != ttl {
				t.Fatalf("TTL = %v, want %v", lease.TTL, ttl)
			}
			if c.release {
				release(t, l, lease)
			}
		}
		if got := sessionsOf(t, admin, c.name); len(got) != c.want {
			t.Errorf("%s: sessions %q, want %d", c.name, got, c.want)
		}
	}
}

// On one session, a short TTL does not shorten a long one, and still expires on time.
func TestMixedTTLsOnOneSession(t *testing.T) {
	t.Parallel()
	const short = 200 * time.Millisecond
	l, observer := open(t, shared(t)+"&max_conns=3"), open(t, shared(t))
	lease := acquire(t, l, request("long"))
	acquire(t, l, withTTL(request("k"), short))
	awaitFree(t, observer)
	time.Sleep(2 * short)
	release(t, l, lease)
}

// An idle session outlives the TTL of its last lock.
func TestIdleSessionIsReused(t *testing.T) {
	t.Parallel()
	l, admin := open(t, shared(t)+"&application_name=reused"), direct(t, shared(t))
	release(t, l, acquire(t, l, withTTL(request("k"), time.Second)))
	eventually(t, "the session has a long timeout", func() bool {
		return slices.Contains(sessionsOf(t, admin, "reused"), "locker idle 60000ms reused")
	})
	cycle(t, l, 0)
	if got := sessionsOf(t, admin, "reused"); len(got) != 2 {
		t.Errorf("sessions %q, want 2", got)
	}
}

// A server with default settings allows 3,000 locks, and still has room for the application.
func TestLockLimit(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t, "-c", "max_connections=100", "-c", "shared_buffers=128MB")
	for params, limit := range map[string]int{"&prefix=a": 3000, "&max_locks=3": 3} {
		l := open(t, server.URL+params)
		last := acquire(t, l, request("last"))
		var all sync.WaitGroup
		for i := range limit - 1 {
			all.Go(func() {
				if _, err := l.Acquire(t.Context(), withTTL(request(strconv.Itoa(i)), long)); err != nil && !t.Failed() {
					t.Error(err)
				}
			})
		}
		all.Wait()
		_, err := l.Acquire(t.Context(), request("k"))
		if wantError(t, err, "max_locks_per_transaction"); !errors.Is(err, locker.ErrRefused) {
			t.Errorf("got %v, want ErrRefused", err)
		}
		exec(t, direct(t, server.URL), "SELECT count(pg_advisory_xact_lock(n)) FROM generate_series(1, 1500) AS n")
		release(t, l, last)
		cycle(t, l, 0)
	}
}
