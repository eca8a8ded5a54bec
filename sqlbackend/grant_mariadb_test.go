package sqlbackend_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

// upsertText is part of the upsert, and of no other statement.
const upsertText = "floor_row"

func TestUpsert(t *testing.T) {
	t.Parallel()
	d := startMariaDB(t, "--log-bin=log", "--binlog-format=MIXED", "--server-id=1")
	t.Run("Sessions", d.testUpsertInAnySession)
	t.Run("UnfitSession", d.testUpsertInUnfitSession)
	t.Run("ContendedKey", d.testContendedKeyIsReadFirst)
	t.Run("LockedRow", d.testUpsertMeetsLockedRow)
	t.Run("Floor", d.testUpsertKeepsTheFloorLocked)
	t.Run("Late", d.testLateUpsert)
	t.Run("LostReply", d.testUpsertWithoutReply)
	t.Run("Binlog", d.testUpsertIsLoggedAsRows)
}

// openWithFloor opens a table that has the floor's row, which the upsert needs.
func (d database) openWithFloor(t *testing.T, table string, cfg locker.Config) *sqlbackend.Backend {
	t.Helper()
	b := open(t, d.url+"&table="+table, cfg)
	check(t, b.CreateFloor(t.Context()))
	return b
}

// withSession returns d with a new pool, whose connections have the parameters.
func (d database) withSession(t *testing.T, params string) database {
	t.Helper()
	d.DB = openDB(t, "mysql", "root@tcp("+d.server.Addr+")/test?"+params)
	return d
}

func grantOf(req locker.Request) backend.Grant {
	return backend.Grant{Key: req.Key, ID: req.ID, Holder: req.Holder, TTL: req.TTL, Finished: func() bool { return false }}
}

func (d database) testUpsertInAnySession(t *testing.T) {
	sessions := []string{"clientFoundRows=true", "sql_safe_updates=1", "innodb_snapshot_isolation=1", "charset=latin1"}
	for _, mode := range []string{"", "SIMULTANEOUS_ASSIGNMENT", "ORACLE", "ANSI,TRADITIONAL,ONLY_FULL_GROUP_BY", "EMPTY_STRING_IS_NULL"} {
		sessions = append(sessions, "sql_mode="+url.QueryEscape("'"+mode+"'"))
	}
	for _, level := range []string{"READ-UNCOMMITTED", "READ-COMMITTED", "SERIALIZABLE"} {
		sessions = append(sessions, "tx_isolation=%27"+level+"%27")
	}
	for i, session := range sessions {
		if strings.Contains(session, "snapshot") && d.count(t, "information_schema.system_variables WHERE variable_name = 'innodb_snapshot_isolation'") == 0 {
			continue // an older patch release
		}
		for _, interpolate := range []bool{false, true} {
			params := fmt.Sprint(session, "&interpolateParams=", interpolate)
			t.Run(params, func(t *testing.T) { d.testUpsertResults(t, fmt.Sprintf("session_%d_%t", i, interpolate), params) })
		}
	}
}

func (d database) testUpsertResults(t *testing.T, table, params string) {
	const key = "row"
	const high uint64 = 1 << 52 // as after the clock was set back
	b := d.withSession(t, params).onApplicationPool(t, table)
	d.setFloor(t, table, 7)
	wantGrant := func(row, holder string, previous uint64) {
		t.Helper()
		req := request(key)
		req.Holder = holder
		seen, version, err := b.Store().Grant(t.Context(), grantOf(req))
		check(t, err)
		got := stored(t, b, key)
		isLease := got.Version == version && got.ID == req.ID && got.Holder == holder && got.TTL == req.TTL && got.Written.Equal(seen.Now)
		if !isLease || seen.Token != previous || got.Token != max(previous+1, uint64(seen.Now.UnixMicro())) {
			t.Fatalf("the grant of %s row has stored %+v, and returned %+v, %q", row, got, seen, version)
		}
	}
	wantGrant("a missing", "", 7)
	d.exec(t, "UPDATE "+table+" SET ttl_ns = 0, token = 8, written_us = written_us + 3600000000 WHERE lock_key = 'row'")
	wantGrant("a released", "é\x00", 8)
	d.exec(t, fmt.Sprintf("UPDATE %s SET ttl_ns = 1000, written_us = written_us - 1, token = %d WHERE lock_key = 'row'", table, high))
	wantGrant("an expired", "", high)

	before := stored(t, b, key)
	seen, version, err := b.Store().Grant(t.Context(), grantOf(request(key)))
	after := stored(t, b, key)
	seen.Now, after.Now = before.Now, before.Now
	if err != nil || version != "" || seen != before || after != before {
		t.Errorf("the held row %+v has become %+v, and the grant returned %+v, %q, %v", before, after, seen, version, err)
	}
}

// A lock that the statement took in the application's transaction would last until that ends.
func (d database) testUpsertInUnfitSession(t *testing.T) {
	app := d.withSession(t, "")
	b := app.onApplicationPool(t, "unfit")
	app.SetMaxOpenConns(1) // only now, or the backend could find its single place busy
	d.setFloor(t, "unfit", 1)
	for _, state := range []string{"SET autocommit = 0", "BEGIN", "SET sql_log_bin = 0"} {
		app.exec(t, state)
		if _, _, err := b.Store().Grant(t.Context(), grantOf(request("k"))); !errors.Is(err, errors.ErrUnsupported) {
			t.Fatalf("after %s, Grant returned %v, want ErrUnsupported", state, err)
		}
		d.exec(t, "SELECT * FROM unfit FOR UPDATE NOWAIT")
		app.exec(t, "ROLLBACK")
		app.exec(t, "SET autocommit = 1, sql_log_bin = 1")
	}
}

func (d database) testContendedKeyIsReadFirst(t *testing.T) {
	network := newNetwork(t)
	holder, b := d.openWithFloor(t, "contended", locker.Config{}), d.openWithFloor(t, "contended", locker.Config{Dial: network.DialContext})
	acquire(t, holder, "k")
	upserts := network.Naming(upsertText)
	for range 3 {
		_, err := b.Acquire(t.Context(), request("k"))
		wantError(t, err, "is held")
	}
	if n := upserts(); n != 1 {
		t.Errorf("a contender has locked the holder's row %d times, want once", n)
	}
}

func (d database) testUpsertMeetsLockedRow(t *testing.T) {
	b := d.openWithFloor(t, "blocked", locker.Config{})
	acquire(t, b, "k")
	tx, err := d.BeginTx(t.Context(), nil)
	check(t, err)
	defer func() { _ = tx.Rollback() }()
	_, err = tx.ExecContext(t.Context(), "SELECT * FROM blocked WHERE lock_key = 'k' FOR UPDATE")
	check(t, err)
	_, err = b.Acquire(t.Context(), request("k"))
	wantError(t, err, "is held")
}

// A trigger stops the statement after it has read the floor, and before it reads the key's row.
func (d database) testUpsertKeepsTheFloorLocked(t *testing.T) {
	b := d.withSession(t, "tx_isolation=%27READ-COMMITTED%27").onApplicationPool(t, "stalled")
	if _, version, _ := b.Store().Grant(t.Context(), grantOf(request("first"))); version != "" {
		t.Error("the statement has granted a key without the floor's row")
	}
	d.exec(t, "CREATE TRIGGER stall BEFORE INSERT ON stalled FOR EACH ROW DO GET_LOCK('stall', 600)")
	gate := d.withSession(t, "")
	gate.SetMaxOpenConns(1)
	gate.exec(t, "DO GET_LOCK('stall', 600)")
	call := startAcquire(t.Context(), b, request("k"))
	d.awaitTrigger(t, call)
	if _, err := d.ExecContext(t.Context(), "SELECT * FROM stalled WHERE lock_key = '' FOR UPDATE NOWAIT"); err == nil {
		t.Error("a bar could pass a statement that has read the floor")
	}
	gate.exec(t, "DO RELEASE_LOCK('stall')")
	succeed(t, call)
}

// The connection breaks while a trigger holds up the statement.
func (d database) testUpsertWithoutReply(t *testing.T) {
	network := newNetwork(t)
	b := d.openWithFloor(t, "unanswered", locker.Config{Dial: network.DialContext})
	d.exec(t, "CREATE TRIGGER delay AFTER INSERT ON unanswered FOR EACH ROW DO GET_LOCK('delay', 600), RELEASE_LOCK('delay')")
	gate := d.withSession(t, "")
	gate.SetMaxOpenConns(1)
	gate.exec(t, "DO GET_LOCK('delay', 600)")
	call := startAcquire(t.Context(), b, request("k"))
	d.awaitTrigger(t, call)
	network.Reset()
	gate.exec(t, "DO RELEASE_LOCK('delay')")
	wantHeld(t, b, succeed(t, call)...)
}

// The server crashes after one upsert has committed, and while a trigger holds up another.
func TestUpsertMeetsARestart(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startMariaDB(t)
	b := d.openWithFloor(t, "crashed", locker.Config{})
	committed := acquire(t, b, "committed")
	d.exec(t, "CREATE TRIGGER delay AFTER INSERT ON crashed FOR EACH ROW DO GET_LOCK('delay', 600), RELEASE_LOCK('delay')")
	gate := d.withSession(t, "")
	gate.SetMaxOpenConns(1)
	gate.exec(t, "DO GET_LOCK('delay', 600)")
	req := request("k")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	call := startAcquire(ctx, b, req)
	d.awaitTrigger(t, call)
	check(t, d.server.Kill(t.Context()))
	cancel()
	servertest.Receive(t, call)
	check(t, d.server.Start(t.Context()))

	servertest.Eventually(t, "the request is withdrawn", func() bool {
		return b.Release(t.Context(), locker.Lease{Key: req.Key, ID: req.ID}) == nil
	})
	wantFree(t, b, "k")
	wantHeld(t, b, committed, acquire(t, b, "k"))
}

func (d database) awaitTrigger(t *testing.T, call <-chan result) {
	t.Helper()
	servertest.Eventually(t, "the statement waits in its trigger", func() bool {
		return len(call) > 0 || d.count(t, "information_schema.processlist WHERE state = 'User lock'") > 0
	})
}

// In each case the request's first statement is delayed until the request has ended.
func (d database) testLateUpsert(t *testing.T) {
	for name, end := range map[string]func(*testing.T, *sqlbackend.Backend, locker.Request){
		"Withdrawal": withdraw,
		"RefusedRepeat": func(t *testing.T, b *sqlbackend.Backend, req locker.Request) {
			rival := open(t, d.url+"&table=RefusedRepeat", locker.Config{})
			lease := acquire(t, rival, req.Key)
			for _, req := range []locker.Request{request(req.Key), req} { // the first makes the key contended
				_, err := b.Acquire(t.Context(), req)
				wantError(t, err, "is held")
			}
			check(t, rival.Release(t.Context(), lease))
		},
		"ReadOnlyServer": func(t *testing.T, b *sqlbackend.Backend, req locker.Request) {
			d.exec(t, "SET GLOBAL read_only = 1") // the user is root, whose bar then changes no row
			err := b.Release(t.Context(), locker.Lease{Key: req.Key, ID: req.ID})
			d.exec(t, "SET GLOBAL read_only = 0")
			wantOutage(t, err)
			withdraw(t, b, req)
		},
	} {
		t.Run(name, func(t *testing.T) {
			wire := &stranding{stranded: make(chan func() []byte, 1)}
			b, req := d.openWithFloor(t, name, locker.Config{Dial: wire.dial}), request("k")
			wire.armed.Store(true)
			_, _, err := b.Store().Grant(t.Context(), grantOf(req))
			wantOutage(t, err)
			end(t, b, req)
			wire.deliver(t)
			wantFree(t, b, "k")
		})
	}
}

func withdraw(t *testing.T, b *sqlbackend.Backend, req locker.Request) {
	t.Helper()
	check(t, b.Release(t.Context(), locker.Lease{Key: req.Key, ID: req.ID}))
}

// A replica that ran the statement would decide again, with its own settings.
func (d database) testUpsertIsLoggedAsRows(t *testing.T) {
	app := d.withSession(t, "interpolateParams=true")
	b := app.onApplicationPool(t, "logged")
	d.setFloor(t, "logged", 1)
	check(t, b.Release(t.Context(), acquire(t, b, "k")))
	acquire(t, b, "k")
	if warning, err := b.QueryValue(t.Context(), "SHOW WARNINGS"); err != nil || warning != "" {
		t.Errorf("got a %s, %v", warning, err)
	}
	rows, err := d.QueryContext(t.Context(), "SHOW BINLOG EVENTS")
	check(t, err)
	defer rows.Close()
	for rows.Next() {
		var kind, event string
		check(t, rows.Scan(new(any), new(any), &kind, new(any), new(any), &event))
		if kind == "Query" && strings.Contains(event, upsertText) {
			t.Errorf("a replica would run %s", event)
		}
	}
	check(t, rows.Err())
}

func TestServersWithoutUpsert(t *testing.T) {
	servertest.Long(t)
	each(t, map[string]starter{
		"Old": func(t *testing.T, _ ...string) database { return startMariaDB(t, "--version=10.5.29-MariaDB") },
		"Statement": func(t *testing.T, _ ...string) database {
			return startMariaDB(t, "--log-bin=log", "--binlog-format=STATEMENT")
		},
		"Galera": func(t *testing.T, _ ...string) database {
			first, _ := startGalera(t)
			return first
		},
	}, func(t *testing.T, d database) {
		network := newNetwork(t)
		upserts := network.Naming(upsertText)
		acquire(t, d.openWithFloor(t, "plain", locker.Config{Dial: network.DialContext}), "k")
		if upserts() > 0 {
			t.Error("the backend has sent the upsert")
		}
	})
}
