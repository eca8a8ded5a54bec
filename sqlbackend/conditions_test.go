package sqlbackend_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
)

// These tests cover the conditions of "Why it is safe" that no other test notices.

// Rivals change the rows between the statement's snapshot and its writes.
func TestGrantNeedsTheVersionThatItHasRead(t *testing.T) {
	t.Parallel()
	ctx, d := t.Context(), startPostgres(t)
	b, rival := open(t, d.url, locker.Config{}), open(t, d.url, locker.Config{})
	check(t, errors.Join(b.Release(ctx, acquire(t, b, "x deleted")), b.Release(ctx, acquire(t, b, "y updated"))))
	awaitStall, resume := d.stallGroup(t, "locker_leases")
	calls := acquireInGroup(t, b, requests("stall", "x deleted", "y updated", "z inserted")...)
	awaitStall()
	deleted := acquire(t, rival, "x deleted")
	d.exec(t, "DELETE FROM locker_leases WHERE lock_key = 'x deleted'")
	acquire(t, rival, "y updated")
	acquire(t, rival, "z inserted")
	resume()
	if token := succeed(t, calls[1])[0].Token; token <= deleted.Token {
		t.Errorf("token %d after %d", token, deleted.Token)
	}
	wantFailure(t, calls[2], locker.ErrHeld)
	wantFailure(t, calls[3], locker.ErrHeld)
}

// A request is repeated, and that statement arrives after the request has ended.
func TestEndOfARequestBarsItsGrants(t *testing.T) {
	t.Parallel()
	ctx, d := t.Context(), startPostgres(t)
	wire := &stranding{stranded: make(chan func() []byte, 1)}
	b := open(t, d.url, locker.Config{Dial: wire.dial})
	for name, end := range map[string]func(locker.Lease) error{
		"release":    func(lease locker.Lease) error { return b.Release(ctx, lease) },
		"withdrawal": func(lease locker.Lease) error { return b.Release(ctx, locker.Lease{Key: lease.Key, ID: lease.ID}) },
		"transfer": func(lease locker.Lease) error {
			received, err := b.Transfer(ctx, lease, request(lease.Key))
			return errors.Join(err, b.Release(ctx, received))
		},
	} {
		t.Run(name, func(t *testing.T) {
			lease := acquire(t, b, name)
			b.DropIdle() // a prepared statement would not be recognized
			wire.armed.Store(true)
			_, _, err := b.Store().Grant(ctx, backend.Grant{Key: name, ID: lease.ID, TTL: lease.TTL, Finished: func() bool { return false }})
			wantOutage(t, err)
			check(t, end(lease))
			wire.deliver(t)
			wantFree(t, b, name)
		})
	}
}

func TestRenewalNeedsTheSameUnexpiredLease(t *testing.T) {
	each(t, allServers, func(t *testing.T, d database) {
		b := open(t, d.url, locker.Config{})
		entry := func(key string) casbackend.Entry {
			acquire(t, b, key)
			e, err := b.Store().Get(t.Context(), key)
			check(t, err)
			return e
		}
		intact := entry("intact")
		for key, change := range map[string]string{
			"ID":     "request_id = 'other'",
			"token":  "token = token + 1",
			"TTL":    "ttl_ns = ttl_ns + 1",
			"expiry": "written_us = written_us - ttl_ns / 1000",
		} {
			changed := entry(key)
			d.exec(t, "UPDATE locker_leases SET "+change+" WHERE lock_key = '"+key+"'")
			versions, err := b.Store().Renew(t.Context(), []casbackend.Entry{intact, changed})
			if err != nil || versions[0] == "" || versions[1] != "" {
				t.Errorf("with another %s in the second row, Renew = %q, %v", key, versions, err)
			}
		}
	})
}

func TestRowsStayUnlessTheFloorHasRisen(t *testing.T) {
	t.Parallel()
	ctx, d := t.Context(), startPostgres(t)
	b := open(t, d.url, locker.Config{})
	lease := acquire(t, b, "k")
	check(t, b.Release(ctx, lease))
	d.exec(t, `CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
		CREATE TRIGGER skip BEFORE INSERT ON locker_leases FOR EACH ROW EXECUTE FUNCTION skip()`)
	unused, err := b.Store().Expired(ctx, 0)
	check(t, errors.Join(err, b.Store().Delete(ctx, unused, lease.Token)))
	if d.count(t, "locker_leases WHERE lock_key = 'k'") != 1 {
		t.Error("a row was deleted, although the floor does not cover its token")
	}
}

// Each write runs by itself here, without the read that would notice the session's state first.
func TestEveryMySQLWriteChecksItsSession(t *testing.T) {
	t.Parallel()
	d := startMariaDB(t, "--log-bin=log", "--server-id=1")
	app := mysqlDatabase(t, d.server)
	app.SetMaxOpenConns(1)
	ctx, b := t.Context(), app.onApplicationPool(t, "guarded")
	store := b.Store()
	acquire(t, b, "k")
	held, err := store.Get(ctx, "k")
	check(t, err)
	rec, err := b.ClaimRecord(ctx, "k", 1)
	check(t, err)
	d.setFloor(t, "guarded", 1)

	// A session that is not fit counts as a conflict.
	for _, state := range []string{"SET autocommit = 0", "BEGIN", "SET sql_log_bin = 0"} {
		app.exec(t, state)
		if _, err := store.Put(ctx, "k", held.Version, held.Record); !errors.Is(err, casbackend.ErrConflict) {
			t.Fatalf("after %s, Put returned %v, want ErrConflict", state, err)
		}
		app.exec(t, "ROLLBACK")
		app.exec(t, "SET autocommit = 1, sql_log_bin = 1")
	}

	position := func() (gtid string) {
		check(t, d.QueryRowContext(ctx, "SELECT @@gtid_binlog_pos").Scan(&gtid))
		return gtid
	}
	d.exec(t, "SET GLOBAL read_only = 1") // the user is root, who can write in spite of it
	for name, write := range map[string]func(){
		"a grant":             func() { _, _, _ = store.Grant(ctx, grantOf(request("granted"))) },
		"an insert":           func() { _, _ = store.Put(ctx, "new", "", held.Record) },
		"an update":           func() { _, _ = store.Put(ctx, "k", held.Version, held.Record) },
		"a renewal":           func() { _, _ = store.Renew(ctx, []casbackend.Entry{held}) },
		"raising the floor":   func() { _ = store.Delete(ctx, []casbackend.Entry{held}, 2) },
		"a deletion":          func() { _ = b.DeleteRow(ctx, held) },
		"a claim":             func() { _, _ = store.ClaimRecord(ctx, "k", 2) },
		"a record's write":    func() { _ = store.WriteRecord(ctx, rec) },
		"a record's deletion": func() { _ = store.DeleteRecord(ctx, "k") },
	} {
		before := position()
		write()
		if position() != before {
			t.Errorf("%s has changed a read-only server", name)
		}
	}
}

// An earlier call with the same ID holds the key, so the group has granted nothing that it could take back.
func TestDepartedRepeatIsStillWithdrawn(t *testing.T) {
	t.Parallel()
	d := startPostgres(t)
	b := open(t, d.url, locker.Config{})
	lease := acquire(t, b, "k")
	awaitStall, resume := d.stallGroup(t, "locker_leases")
	ctx, cancel := context.WithCancel(t.Context())
	free := b.TakePlaces()
	leaving := startAcquire(ctx, b, locker.Request{Key: "k", ID: lease.ID, TTL: time.Minute})
	staying := startAcquire(t.Context(), b, request("stall"))
	awaitGathered(t, b, 2)
	free()
	awaitStall()
	cancel()
	wantFailure(t, leaving, context.Canceled)
	resume()
	succeed(t, staying)
	check(t, b.Release(t.Context(), locker.Lease{Key: "k", ID: lease.ID}))
	wantFree(t, b, "k")
}
