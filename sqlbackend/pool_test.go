package sqlbackend_test

import (
	"context"
	"errors"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
	"github.com/locker/locker/sqlbackend/internal/opener"
)

func newNetwork(t *testing.T) *conformance.Network {
	t.Helper()
	network := conformance.NewNetwork()
	t.Cleanup(func() { _ = network.Close() })
	return network
}

// hold acquires n locks with the default TTL.
func hold(t *testing.T, b *sqlbackend.Backend, n int) []*locker.Lock {
	t.Helper()
	client, err := locker.New(b, locker.WithReleaseTimeout(time.Second))
	check(t, err)
	t.Cleanup(func() { _ = client.Close() })
	locks, errs := make([]*locker.Lock, n), make([]error, 8)
	var workers sync.WaitGroup
	for w := range errs {
		workers.Go(func() {
			for i := w; i < n && errs[w] == nil; i += len(errs) {
				locks[i], errs[w] = client.Acquire(t.Context(), "held"+strconv.Itoa(i))
			}
		})
	}
	workers.Wait()
	check(t, errors.Join(errs...))
	return locks
}

// awaitRenewal waits until each lock has been renewed by a request that was sent after this call.
func awaitRenewal(t *testing.T, locks []*locker.Lock) {
	t.Helper()
	now := time.Now()
	for _, lock := range locks {
		for lock.Deadline().Sub(now) < 14*time.Second {
			check(t, lock.Err())
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// pester makes calls that time out, for d.
func pester(ctx context.Context, b *sqlbackend.Backend, d time.Duration) {
	var callers sync.WaitGroup
	for i := range 16 {
		callers.Go(func() {
			for start := time.Now(); time.Since(start) < d; time.Sleep(20 * time.Millisecond) {
				ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
				_, _ = b.Acquire(ctx, request("pester"+strconv.Itoa(i)))
				cancel()
			}
		})
	}
	callers.Wait()
}

// lockTable blocks writes to the lock table until unlock is called or the test ends.
func (d database) lockTable(t *testing.T) (unlock func()) {
	t.Helper()
	tx, err := d.BeginTx(t.Context(), nil)
	check(t, err)
	statement := "LOCK TABLE locker_leases"
	if d.dialect == sqlbackend.MySQL {
		statement = "UPDATE locker_leases SET token = token + 0"
	}
	_, err = tx.ExecContext(t.Context(), statement)
	check(t, err)
	return func() { check(t, tx.Rollback()) }
}

// running counts the backends' statements on the server.
func (d database) running(t *testing.T) int {
	t.Helper()
	if d.dialect == sqlbackend.MySQL {
		return d.count(t, "information_schema.processlist WHERE info LIKE '/* locker%'")
	}
	return d.count(t, "pg_stat_activity WHERE state = 'active' AND query LIKE '/* locker%'")
}

func TestLockedTableStaysWithinMaxConns(t *testing.T) {
	servertest.Long(t)
	each(t, allServers, func(t *testing.T, d database) {
		urls := []string{d.url}
		if d.dialect == sqlbackend.Postgres {
			urls = append(urls, tableURL(servertest.PgBouncer(t, d.server, "transaction", "default_pool_size = 10")))
		}
		var backends []*sqlbackend.Backend
		for _, url := range urls {
			backends = append(backends, open(t, url, locker.Config{}))
		}
		d.lockTable(t)
		var load sync.WaitGroup
		for _, b := range backends {
			load.Go(func() { pester(t.Context(), b, 3500*time.Millisecond) })
		}
		load.Wait()
		if n, most := d.running(t), 8*len(urls); n == 0 || n > most {
			t.Errorf("the server is running %d statements, want 1 to %d", n, most)
		}
		for _, b := range backends {
			check(t, b.Close())
		}
		for start := time.Now(); d.running(t) > 0; time.Sleep(100 * time.Millisecond) {
			if time.Since(start) > 30*time.Second {
				t.Fatal("the statements of a closed backend are still waiting")
			}
		}
	})
}

// A migration or VACUUM FULL may lock the table for longer than the server lets one statement wait.
func TestAcquireOutlastsOneLockWait(t *testing.T) {
	servertest.Long(t)
	each(t, allServers, func(t *testing.T, d database) {
		b := open(t, d.url, locker.Config{})
		unlock, acquired := d.lockTable(t), make(chan error, 1)
		go func() {
			_, err := b.Acquire(t.Context(), request("k"))
			acquired <- err
		}()
		time.Sleep(opener.LockWait + 500*time.Millisecond)
		unlock()
		check(t, servertest.Receive(t, acquired))
	})
}

// The watchdog repeats a statement that it cannot find on the server, which then runs both.
func TestStatementsAreFoundWithTheSimpleProtocol(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startPostgres(t)
	b := open(t, tableURL(servertest.PgBouncer(t, d.server, "transaction"))+"&default_query_exec_mode=simple_protocol", locker.Config{})
	unlock, inspected := d.lockTable(t), make(chan error, 1)
	go func() {
		_, err := b.Inspect(t.Context(), "k")
		inspected <- err
	}()
	servertest.Eventually(t, "the statement is listed with its tag", func() bool { return d.running(t) > 0 })
	unlock()
	check(t, servertest.Receive(t, inspected))
}

// Connections that are made during the outage never get a reply either.
func TestRecoversAfterSilentFailover(t *testing.T) {
	servertest.Long(t)
	each(t, allServers, func(t *testing.T, d database) {
		old := newNetwork(t)
		var current atomic.Pointer[conformance.Network]
		current.Store(old)
		b := open(t, d.url, locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			return current.Load().DialContext(ctx, network, addr)
		}})
		locks := hold(t, b, 20)
		old.Hang()
		pester(t.Context(), b, 3*time.Second)
		current.Store(newNetwork(t))
		awaitRenewal(t, locks)
		acquire(t, b, "new")
	})
}

func TestSecondHostTakesOver(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startPostgres(t)
	first, second := newNetwork(t), newNetwork(t)
	b := open(t, strings.Replace(d.url, d.server.Addr, "h1:1,h2:1", 1), locker.Config{
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr == "h1:1" {
				return first.DialContext(ctx, network, d.server.Addr)
			}
			return second.DialContext(ctx, network, d.server.Addr)
		},
	})
	locks := hold(t, b, 20)
	first.Hang()
	time.Sleep(time.Second)
	awaitRenewal(t, locks)
	dials := first.Stats().Dials
	pester(t.Context(), b, 200*time.Millisecond)
	if more := first.Stats().Dials - dials; more > 0 {
		t.Errorf("%d more connections tried the silent host", more)
	}
}

// This is what a process finds after it was frozen.
func TestFirstCallReplacesDeadConnections(t *testing.T) {
	servertest.Long(t)
	each(t, allServers, func(t *testing.T, d database) {
		network := newNetwork(t)
		network.LabelBy(func([]byte) string { return "old" })
		b := open(t, d.url, locker.Config{Dial: network.DialContext})
		pester(t.Context(), b, 50*time.Millisecond)
		network.LabelBy(func([]byte) string { return "new" })
		network.Cut("old")
		acquire(t, b, "k")
	})
}

func TestPoolLeavesReadOnlyServer(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startPostgres(t)
	b := open(t, d.url+"&application_name=locks", locker.Config{})
	d.exec(t, "ALTER ROLE postgres SET default_transaction_read_only = on")
	d.exec(t, "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE application_name = 'locks'")
	_, err := b.Acquire(t.Context(), request("k"))
	wantOutage(t, err)
	d.exec(t, "ALTER ROLE postgres RESET default_transaction_read_only")
	acquire(t, b, "k")
}

func TestOwnedPoolReturnsToItsSize(t *testing.T) {
	t.Parallel()
	const size = 12
	d := startPostgres(t)
	db := openDB(t, "pgx", d.server.URL+"&application_name=locks")
	db.SetMaxIdleConns(size)
	b, err := sqlbackend.New(t.Context(), db, d.dialect, sqlbackend.Options{OwnsDB: true})
	check(t, err)
	defer b.Close()
	unlock, inspected := d.lockTable(t), make(chan error, size)
	for range size {
		go func() {
			_, err := b.Inspect(t.Context(), "k")
			inspected <- err
		}()
	}
	servertest.Eventually(t, "the watchdog has asked about the stall", func() bool {
		return d.count(t, "pg_stat_activity WHERE application_name = 'locks' AND query LIKE '%probe */%'") > 0
	})
	// A statement that ended just before the probe's reading would be taken for lost, with its connection.
	servertest.Eventually(t, "the probe has ended", func() bool { return db.Stats().Idle > 0 })
	unlock()
	for range size {
		check(t, servertest.Receive(t, inspected))
	}
	if idle := db.Stats().Idle; idle < size {
		t.Errorf("%d idle connections after a stall, want %d", idle, size)
	}
}

// After a planned switchover the name leads to the new primary, but open connections do not.
func TestCallsFollowSwitchover(t *testing.T) {
	t.Parallel()
	ctx, d := t.Context(), startPostgres(t)
	db := openDB(t, "pgx", d.server.URL)
	db.SetMaxIdleConns(4)
	b, err := sqlbackend.New(ctx, db, d.dialect, sqlbackend.Options{})
	check(t, err)
	defer b.Close()
	demote := func() {
		for range 4 {
			conn, err := db.Conn(ctx)
			check(t, err)
			defer conn.Close()
			_, err = conn.ExecContext(ctx, "SET default_transaction_read_only = on")
			check(t, err)
		}
	}
	demote()
	lease := acquire(t, b, "k")
	demote()
	lease, err = b.Extend(ctx, lease)
	check(t, err)
	demote()
	check(t, b.Release(ctx, lease))
}
