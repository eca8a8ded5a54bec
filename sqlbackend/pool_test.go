package sqlbackend_test

import (
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/servertest"
)

func TestLocksSurviveSilentlyDroppedConnections(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const ttl = 6 * time.Second
	d := startPostgres(t)
	network := conformance.NewNetwork()
	t.Cleanup(func() { _ = network.Close() })
	var dropped atomic.Bool
	network.LabelBy(func([]byte) string {
		if dropped.Load() {
			return "new"
		}
		return "old"
	})
	var locks []*locker.Lock
	for _, count := range []int{1, 20} { // renewals take some of the dead connections, or all
		b := open(t, d.url, locker.Config{Dial: network.DialContext})
		var fill sync.WaitGroup
		for range 50 {
			fill.Go(func() { _, _ = b.Inspect(t.Context(), "k") })
		}
		fill.Wait()
		client, err := locker.New(b, locker.WithTTL(ttl))
		check(t, err)
		defer client.Close()
		for range count {
			lock, err := client.Acquire(t.Context(), strconv.Itoa(len(locks)))
			check(t, err)
			locks = append(locks, lock)
		}
	}
	dropped.Store(true)
	network.Cut("old")
	time.Sleep(ttl)
	for _, lock := range locks {
		check(t, lock.Err())
	}
}

func TestPoolLeavesReadOnlyServer(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startPostgres(t)
	b := open(t, d.url+"&application_name=locks", locker.Config{})
	d.exec(t, "ALTER ROLE postgres SET default_transaction_read_only = on")
	d.exec(t, "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE application_name = 'locks'")
	if _, err := b.Acquire(t.Context(), request("k")); !errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("Acquire on a read-only server returned %v, want ErrUnavailable", err)
	}
	d.exec(t, "ALTER ROLE postgres RESET default_transaction_read_only")
	acquire(t, b, "k")
}
