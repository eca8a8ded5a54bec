package sqlbackend_test

import (
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

func TestPostgres(t *testing.T) {
	t.Parallel()
	testDatabase(t, startPostgres(t, oddPostgres...))
}

func TestMariaDB(t *testing.T) {
	t.Parallel()
	d := startMariaDB(t, oddMariaDB...)
	testDatabase(t, d)
	_, err := sqlbackend.New(t.Context(), openDB(t, "mysql", "root@tcp("+d.server.Addr+")/test"), d.dialect, sqlbackend.Options{})
	wantError(t, err, "autocommit is off")
}

func TestMySQL(t *testing.T) {
	t.Parallel()
	testDatabase(t, startMySQL(t, oddMariaDB...))
}

func testDatabase(t *testing.T, d database) {
	t.Run("Store", d.testStore)
	t.Run("ConcurrentFirstUse", d.testConcurrentFirstUse)
	t.Run("ApplicationPool", d.testApplicationPool)
	t.Run("RoundTrips", d.testRoundTrips)
	t.Run("ListPages", d.testListPages)
	t.Run("Deletion", d.testDeletion)
	t.Run("Permissions", d.testPermissions)
	t.Run("FreeConns", d.testFreeConns)
	t.Run("Guard", d.testGuard)
	t.Run("Batches", d.testBatches)
	t.Run("LockedRows", d.testLockedRows)
	t.Run("ExpiredRowIsGranted", d.testExpiredRowIsGranted)
	t.Run("WritesRestartTheTTL", d.testWritesRestartTheTTL)
	t.Run("RenewalKeepsALaterTime", d.testRenewalKeepsALaterTime)
	t.Run("OldLeaseIsStillHeld", d.testOldLeaseIsStillHeld)
	t.Run("TokensExceedTheFloor", d.testTokensExceedTheFloor)
	t.Run("SessionsAgree", d.testSessionsAgree)
	t.Run("InvalidKeys", d.testInvalidKeys)
	t.Run("RenewsAnyText", d.testRenewsAnyText)
	t.Run("Records", d.testRecords)
	t.Run("Crash", d.testCrash)
}

func (d database) testConcurrentFirstUse(t *testing.T) {
	for round := range 3 {
		var replicas sync.WaitGroup
		for range 8 {
			replicas.Go(func() {
				b, err := sqlbackend.New(t.Context(), d.DB, d.dialect, sqlbackend.Options{Table: fmt.Sprint("First-", round)})
				if err == nil {
					err = b.Close()
				}
				if err != nil {
					t.Error(err)
				}
			})
		}
		replicas.Wait()
	}
}

// The application's pool uses prepared statements, and the URL's pool does not.
func (d database) testApplicationPool(t *testing.T) {
	b, err := sqlbackend.New(t.Context(), d.DB, d.dialect, sqlbackend.Options{})
	check(t, err)
	other := open(t, d.url, locker.Config{})
	for _, key := range []string{"a", "A", "a ", " ", "á", `\x61`, `'; --\`, "?", "$1", "😀", "😁"} {
		req := request(key)
		req.Holder = key + "\x00"
		lease, err := b.Acquire(t.Context(), req)
		check(t, err)
		_, err = b.Extend(t.Context(), lease)
		check(t, err)
		_, err = other.Acquire(t.Context(), request(key))
		if held, ok := errors.AsType[*locker.HeldError](err); !ok || held.Holder != req.Holder || held.Remaining < req.TTL/2 {
			t.Errorf("a second Acquire of %q returned %v", key, err)
		}
	}
	check(t, b.Close())
	check(t, d.PingContext(t.Context()))
}

func (d database) testRoundTrips(t *testing.T) {
	network := conformance.NewNetwork()
	defer network.Close()
	b := open(t, d.url, locker.Config{Dial: network.DialContext})
	acquire(t, b, "first") // may create the floor's row
	grant := int64(1)
	if d.dialect == sqlbackend.MySQL && !d.isMariaDB(t) {
		grant = 2
	}
	before := network.Stats().Requests
	took := func(op string, want int64) {
		after := network.Stats().Requests
		if after-before != want {
			t.Errorf("%s took %d requests, want %d", op, after-before, want)
		}
		before = after
	}
	lease := acquire(t, b, "trips")
	took("Acquire of a new key", grant)
	_, err := b.Acquire(t.Context(), request("first"))
	wantError(t, err, "is held")
	took("Acquire of a held key", 1)
	time.Sleep(1100 * time.Millisecond) // by default, pgx pings a connection that was idle for a second
	lease, err = b.Extend(t.Context(), lease)
	check(t, err)
	took("Extend", 1)
	check(t, b.Release(t.Context(), lease))
	took("Release", 1)
	acquire(t, b, "trips")
	took("Acquire of a free key", grant)
}

func (d database) testBatches(t *testing.T) {
	network := conformance.NewNetwork()
	defer network.Close()
	b := open(t, d.url+"&table=batched", locker.Config{Dial: network.DialContext})
	leases := make([]locker.Lease, b.BatchLimit(b))
	for i := range leases {
		leases[i] = acquire(t, b, strconv.Itoa(i))
	}
	for _, lost := range []int{0, 0, 1} { // the second round has outdated versions, as after a lost reply
		if lost > 0 {
			check(t, b.Break(t.Context(), locker.Holding{Key: leases[0].Key, Token: leases[0].Token}))
		}
		requests := network.Naming("/* locker")
		for i, result := range b.ExtendBatch(t.Context(), leases) {
			if i < lost && !errors.Is(result.Err, locker.ErrLost) || i >= lost && result.Err != nil {
				t.Fatalf("lease %d: %v", i, result.Err)
			}
		}
		if n := requests(); n > int64(1+2*lost) {
			t.Errorf("renewing %d leases, of which %d are lost, took %d statements", len(leases), lost, n)
		}
	}
}

// Extend would hide a row that the batch misses, because it then writes that row alone.
func (d database) testRenewsAnyText(t *testing.T) {
	shared, err := sqlbackend.New(t.Context(), d.DB, d.dialect, sqlbackend.Options{Table: "texts"})
	check(t, err)
	defer shared.Close()
	backends := []*sqlbackend.Backend{shared, open(t, d.url+"&table=texts", locker.Config{})}
	if d.dialect == sqlbackend.Postgres {
		backends = append(backends, open(t, d.url+"&table=texts&default_query_exec_mode=simple_protocol", locker.Config{}))
	}
	var entries []casbackend.Entry
	for _, text := range []string{"NULL", `"`, `\`, `\x61`, `a","b`, "{a,b}", "');--", "?", "$1"} {
		req := request(text + " é")
		req.ID = text
		lease, err := shared.Acquire(t.Context(), req)
		check(t, err)
		entries = append(entries, casbackend.Entry{Key: lease.Key, Record: casbackend.Record{ID: lease.ID, Token: lease.Token, TTL: lease.TTL}})
	}
	for i, b := range backends {
		if versions, err := b.Store().Renew(t.Context(), entries); err != nil || slices.Contains(versions, "") {
			t.Errorf("backend %d: Renew = %q, %v; want a version for each entry", i, versions, err)
		}
		for range 2 { // a new key, and a free one
			check(t, b.Release(t.Context(), acquire(t, b, `'\x61`+strconv.Itoa(i))))
		}
	}
}

func (d database) testListPages(t *testing.T) {
	b := open(t, d.url+"&table=listed", locker.Config{})
	var want, got []string
	for i := range 510 {
		want = append(want, acquire(t, b, strconv.Itoa(1000+i)).Key)
	}
	for held, err := range b.List(t.Context()) {
		check(t, err)
		got = append(got, held.Key)
	}
	if !slices.Equal(got, want) {
		t.Errorf("List returned %d keys, want %d", len(got), len(want))
	}
}

func (d database) testDeletion(t *testing.T) {
	const high uint64 = 1 << 52 // as after the clock was set back
	ctx, url := t.Context(), d.url+"&table=deleted"
	b := open(t, url, locker.Config{})
	held := acquire(t, b, "held")
	check(t, b.Release(ctx, acquire(t, b, "gone")))
	check(t, b.Release(ctx, acquire(t, b, "reused")))
	stale, err := b.Store().Expired(ctx, 0)
	if err != nil || len(stale) != 2 {
		t.Fatalf("Expired returned %v, %v; want the two released rows", stale, err)
	}
	reused := acquire(t, b, "reused")
	d.exec(t, fmt.Sprintf("UPDATE deleted SET written_us = 0, token = %d WHERE lock_key = 'gone'", high))
	open(t, url, locker.Config{}) // deletes a batch
	if n := d.count(t, "deleted WHERE lock_key = 'gone'"); n != 0 {
		t.Error("the released row was not deleted")
	}
	check(t, b.Store().Delete(ctx, stale, 1)) // a slower process

	if _, err := b.Store().Put(ctx, "gone", "", casbackend.Record{Token: high}); !errors.Is(err, casbackend.ErrConflict) {
		t.Errorf("a late create returned %v, want ErrConflict", err)
	}
	if token := acquire(t, b, "gone").Token; token <= high {
		t.Errorf("token %d after %d", token, high)
	}
	check(t, b.Release(ctx, held))
	check(t, b.Release(ctx, reused))
}

func (d database) testPermissions(t *testing.T) {
	ctx := t.Context()
	d.exec(t, "CREATE USER app")
	d.exec(t, "CREATE SCHEMA private")
	if d.dialect == sqlbackend.Postgres {
		d.exec(t, "GRANT USAGE ON SCHEMA private TO app")
	} else {
		d.exec(t, "GRANT SELECT ON test.* TO app") // to connect
	}
	schema, err := sqlbackend.Schema(d.dialect, "private.locks")
	check(t, err)
	url := strings.NewReplacer("postgres@", "app@", "root@", "app@").Replace(d.url) + "&table=private.locks"
	for _, url := range []string{url, d.url + "&table=private.locks&ddl=false"} {
		_, err = locker.Open(ctx, url)
		wantError(t, err, strings.Join(strings.Fields(schema), " "))
	}

	d.exec(t, schema)
	d.exec(t, "GRANT SELECT ON private.locks TO app")
	b := open(t, url, locker.Config{})
	_, err = b.Acquire(ctx, request("k"))
	wantError(t, err, "GRANT SELECT, INSERT, UPDATE, DELETE")
	d.exec(t, "GRANT INSERT, UPDATE ON private.locks TO app")
	check(t, b.Release(ctx, acquire(t, b, "k")))
	wantFinding(t, b, "permissions", locker.SeverityWarning)
	d.exec(t, "GRANT DELETE ON private.locks TO app")
	wantFinding(t, b, "permissions", locker.SeverityOK)
}

// The command's check leaves half of them alone.
func (d database) testFreeConns(t *testing.T) {
	d.exec(t, map[sqlbackend.Dialect]string{
		sqlbackend.Postgres: "CREATE USER few CONNECTION LIMIT 30; GRANT ALL ON locker_leases TO few",
		sqlbackend.MySQL:    "CREATE USER few WITH MAX_USER_CONNECTIONS 30",
	}[d.dialect])
	if d.dialect == sqlbackend.MySQL {
		d.exec(t, "GRANT ALL ON test.* TO few")
	}
	b := open(t, strings.NewReplacer("postgres@", "few@", "root@", "few@").Replace(d.url), locker.Config{})
	var free int
	_, err := b.Review(backend.WithFreeConns(t.Context(), func(n int) { free = n }))
	if err != nil || free != 29 {
		t.Errorf("a review found %d free connections (%v), want 29", free, err)
	}
}

var wantFinding = servertest.WantFinding

func (d database) testGuard(t *testing.T) {
	ctx := t.Context()
	write := func(key string, token uint64) error {
		tx, err := d.BeginTx(ctx, nil)
		check(t, err)
		if err := sqlbackend.Guard(ctx, tx, d.dialect, key, token); err != nil {
			return errors.Join(err, tx.Rollback())
		}
		return tx.Commit()
	}
	wantError(t, write("k", 5), "CREATE TABLE IF NOT EXISTS locker_guards")
	schema := sqlbackend.PostgresGuardTable
	if d.dialect == sqlbackend.MySQL {
		schema = sqlbackend.MySQLGuardTable
	}
	d.exec(t, schema)
	check(t, errors.Join(write("k", 5), write("k", 5), write("K", 1), write("k ", 1)))
	wantError(t, write("k", 0), "invalid token 0")
	if err := write("k", 4); !errors.Is(err, locker.ErrStaleToken) {
		t.Errorf("an old token returned %v, want ErrStaleToken", err)
	}

	old, err := d.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
	check(t, err)
	check(t, old.QueryRowContext(ctx, "SELECT count(*) FROM locker_guards").Scan(new(int)))
	check(t, write("k", 6))
	if sqlbackend.Guard(ctx, old, d.dialect, "k", 5) == nil {
		t.Error("an old token passed in a transaction whose snapshot predates the new token")
	}
	check(t, old.Rollback())
}

// The first call after a crash finds every pooled connection broken.
func (d database) testCrash(t *testing.T) {
	ctx := t.Context()
	b, waiter := open(t, d.url, locker.Config{}), open(t, d.url, locker.Config{})
	var calls sync.WaitGroup
	for range 50 {
		calls.Go(func() { _, _ = b.Inspect(ctx, "crash") })
	}
	calls.Wait()
	lease := acquire(t, b, "crash")
	check(t, d.server.Kill(ctx))
	if _, err := waiter.Acquire(ctx, request("crash")); !errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("Acquire during the outage returned %v, want ErrUnavailable", err)
	}
	check(t, d.server.Start(ctx))
	_, err := b.Extend(ctx, lease)
	check(t, err)
}

func TestAsynchronousCommitIsNoRisk(t *testing.T) {
	t.Parallel()
	b := open(t, startPostgres(t, "-c", "fsync=on", "-c", "synchronous_commit=off").url, locker.Config{})
	wantFinding(t, b, "persistence", locker.SeverityOK)
	if early := b.Capabilities().EarlyFree; early != locker.EarlyFreeFailover {
		t.Errorf("EarlyFree is %q, want failover", early)
	}
}
