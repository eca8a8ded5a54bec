package sqlbackend_test

import (
	"bytes"
	"context"
	"database/sql/driver"
	"errors"
	"io"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

func (d database) testGroupWithLockedRows(t *testing.T) {
	b := d.onApplicationPool(t, "locked")
	held := acquire(t, b, "held")
	check(t, b.Release(t.Context(), acquire(t, b, "free")))
	unlock := d.lockRows(t, "locked", "held", "free")
	releases := releaseInGroup(t, b, acquire(t, b, "a"), held, acquire(t, b, "z"))
	succeed(t, releases[0], releases[2])
	free, err := b.Store().Get(t.Context(), "free")
	check(t, err)
	wantFailure(t, startPut(t.Context(), b, newLease("free", free.Token+1), free.Version), casbackend.ErrConflict)
	unlock()
	succeed(t, releases[1])

	unlock = d.lockRows(t, "locked", "free")
	grants := acquireInGroup(t, b, requests("a", "free", "z")...)
	succeed(t, grants[0], grants[2])
	unlock()
	succeed(t, grants[1])
}

func (d database) testGroupWithUncommittedInsert(t *testing.T) {
	b := d.onApplicationPool(t, "inserted")
	tx, err := d.BeginTx(t.Context(), nil)
	check(t, err)
	_, err = tx.ExecContext(t.Context(), "INSERT INTO inserted VALUES ('m', 'v', '', '', 1, 0, 0)")
	check(t, err)
	calls := acquireInGroup(t, b, requests("a", "m", "z")...)
	wantHeld(t, b, succeed(t, calls[0], calls[2])...)
	check(t, tx.Rollback())
	wantHeld(t, b, succeed(t, calls[1])...)
	if timeout := inSession(t, b, "SHOW lock_timeout"); timeout != "0" {
		t.Errorf("the application's session is left with lock_timeout = %s", timeout)
	}
}

func (d database) testGroupWithRefusedRow(t *testing.T) {
	const allowed = "(lock_key <> 'no grant' AND (lock_key <> 'no release' OR ttl_ns > 0))"
	d.exec(t, "CREATE ROLE limited LOGIN")
	for table, rule := range map[string]string{
		"policy":  "ALTER TABLE policy ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON policy USING (true) WITH CHECK " + allowed,
		"checked": "ALTER TABLE checked ADD CHECK " + allowed,
	} {
		d.onApplicationPool(t, table)
		d.exec(t, rule+"; GRANT ALL ON "+table+" TO limited")
		b := open(t, d.url+"&user=limited&table="+table, locker.Config{})
		calls := acquireInGroup(t, b, requests("no grant", "a", "no release", "z")...)
		wantError(t, servertest.Receive(t, calls[0]).err, "violates")
		granted, broken := succeed(t, calls[1:]...), acquire(t, b, "broken")
		calls = releaseInGroup(t, b, granted...)
		wantError(t, servertest.Receive(t, calls[1]).err, "violates")
		succeed(t, calls[0], calls[2])
		wantFree(t, b, "a", "no grant", "z")
		check(t, b.Break(t.Context(), locker.Holding{Key: "broken", Token: broken.Token}))
		acquire(t, b, "broken")
		wantFailure(t, releaseInGroup(t, b, broken, granted[1])[0], locker.ErrLost)
	}
}

// The statement has returned its rows by the time that the commit fails.
func (d database) testGroupWithFailedCommit(t *testing.T) {
	b := open(t, d.url+"&table=deferred", locker.Config{})
	d.exec(t, `CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE insufficient_privilege; END $$;
		CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON deferred INITIALLY DEFERRED
			FOR EACH ROW WHEN (NEW.lock_key = 'refused') EXECUTE FUNCTION refuse()`)
	calls := acquireInGroup(t, b, requests("a", "refused", "z")...)
	wantFailure(t, calls[1], locker.ErrRefused)
	wantHeld(t, b, succeed(t, calls[0], calls[2])...)
}

func (d database) testGroupWithSilentDial(t *testing.T) {
	var silent atomic.Bool
	b := open(t, d.url+"&table=dialing&connect_timeout=60", locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		if silent.Swap(false) {
			<-ctx.Done()
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	}})
	b.DropIdle()
	silent.Store(true)
	wantGroupToAvoidDial(t, b)
}

// Like one on a pgxpool, this *sql.DB keeps no idle connections.
func (d database) testGroupWithSilentDialOfHiddenPool(t *testing.T) {
	config, err := pgx.ParseConfig(d.server.URL)
	check(t, err)
	var silent atomic.Bool
	dialer := net.Dialer{ControlContext: func(ctx context.Context, _, _ string, _ syscall.RawConn) error {
		if silent.Swap(false) {
			<-ctx.Done()
		}
		return nil
	}}
	config.DialFunc = dialer.DialContext
	db := stdlib.OpenDB(*config)
	defer db.Close()
	db.SetMaxIdleConns(0)
	b := database{DB: db, dialect: d.dialect}.onApplicationPool(t, "dialing_hidden")
	silent.Store(true)
	wantGroupToAvoidDial(t, b)
}

// wantGroupToAvoidDial checks that the members of a group get through although its dial is silent.
func wantGroupToAvoidDial(t *testing.T, b *sqlbackend.Backend) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second) // half of what the dial takes
	defer cancel()
	free := b.TakePlaces()
	calls := []<-chan result{startAcquire(ctx, b, request("a")), startAcquire(ctx, b, request("b"))}
	awaitGathered(t, b, 2)
	free()
	wantHeld(t, b, succeed(t, calls...)...)
}

func (d database) testGroupWaitsForFullPool(t *testing.T) {
	d.SetMaxOpenConns(1)
	defer d.SetMaxOpenConns(0)
	b := d.onApplicationPool(t, "crowded")
	taken, err := d.Conn(t.Context())
	check(t, err)
	wantGroupToWait(t, b, func() { check(t, taken.Close()) })
}

func (d database) testGroupWaitsForFullPgxPool(t *testing.T) {
	pool := newDemotablePool(t, d, 1)
	b := pool.backend(t, func(c driver.Conn) driver.Conn { return c }, sqlbackend.Options{Table: "hidden"})
	taken, err := pool.Acquire(t.Context())
	check(t, err)
	defer taken.Release()
	wantGroupToWait(t, b, taken.Release)
}

// wantGroupToWait checks that a group stays together until the application returns its connection.
func wantGroupToWait(t *testing.T, b *sqlbackend.Backend, returnConn func()) {
	t.Helper()
	calls := acquireInGroup(t, b, requests("a", "b", "c")...)
	time.Sleep(2 * sqlbackend.SlowConnect) // the application's query
	if n := b.Gathered(); n != len(calls) {
		t.Errorf("%d of %d calls are still in their group", n, len(calls))
	}
	returnConn()
	wantHeld(t, b, succeed(t, calls...)...)
}

// A ping that takes no longer than a statement is no reason to break up a group.
func (d database) testGroupOnSlowServer(t *testing.T) {
	config, err := pgx.ParseConfig(d.server.URL)
	check(t, err)
	var slowPing atomic.Bool
	db := stdlib.OpenDB(*config, stdlib.OptionResetSession(func(context.Context, *pgx.Conn) error {
		if slowPing.Load() {
			time.Sleep(400 * time.Millisecond)
		}
		return nil
	}))
	defer db.Close()
	b, err := sqlbackend.New(t.Context(), db, d.dialect, sqlbackend.Options{Table: "slow"})
	check(t, err)
	defer b.Close()
	d.exec(t, `CREATE FUNCTION dawdle() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(2); RETURN NULL; END $$;
		CREATE TRIGGER dawdle AFTER INSERT ON slow FOR EACH ROW WHEN (NEW.lock_key = 'late') EXECUTE FUNCTION dawdle()`)
	acquire(t, b, "late")
	slowPing.Store(true)
	succeed(t, acquireInGroup(t, b, requests("a", "b")...)...)
	if n := d.count(t, "(SELECT DISTINCT xmin::text FROM slow WHERE lock_key <> 'late') commits"); n != 1 {
		t.Errorf("the grants took %d commits", n)
	}
}

// The caller that has started a group is no different from the others.
func (d database) testCanceledMember(t *testing.T) {
	b := open(t, d.url+"&table=canceled", locker.Config{})
	free := b.TakePlaces()
	cancelOne := func(meanwhile func()) {
		ctx, cancel := context.WithCancel(t.Context())
		call := startAcquire(ctx, b, request("canceled"))
		awaitGathered(t, b, 1)
		meanwhile()
		cancel()
		wantFailure(t, call, locker.ErrRefused)
	}
	cancelOne(func() {})
	servertest.Eventually(t, "the empty group has ended", func() bool { return b.Waiting() == 0 })

	var other <-chan result
	cancelOne(func() {
		other = startAcquire(t.Context(), b, request("other"))
		awaitGathered(t, b, 2)
	})
	free()
	wantHeld(t, b, succeed(t, other)...)
	wantFree(t, b, "canceled")
}

// stallGroup makes a group's statement wait at the key "stall", after it has read all rows, and written
// those before that key. It does not count as a wait for a lock.
func (d database) stallGroup(t *testing.T, table string) (awaitStall, resume func()) {
	t.Helper()
	d.exec(t, strings.ReplaceAll(`CREATE SEQUENCE {t}_resumed;
		CREATE FUNCTION {t}_stall() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			WHILE pg_sequence_last_value('{t}_resumed') IS NULL LOOP PERFORM pg_sleep(0.01); END LOOP;
			RETURN NEW;
		END $$;
		CREATE TRIGGER stall BEFORE INSERT ON {t} FOR EACH ROW WHEN (NEW.lock_key = 'stall') EXECUTE FUNCTION {t}_stall()`, "{t}", table))
	awaitStall = func() {
		servertest.Eventually(t, "the group stalls", func() bool { return d.count(t, "pg_stat_activity WHERE wait_event = 'PgSleep'") > 0 })
	}
	return awaitStall, func() { d.exec(t, "SELECT nextval('"+table+"_resumed')") }
}

func (d database) testWithdrawalFromRunningGroup(t *testing.T) {
	b := open(t, d.url+"&table=withdrawn&default_transaction_isolation=read%20committed", locker.Config{})
	awaitStall, resume := d.stallGroup(t, "withdrawn")
	ctx, cancel := context.WithCancel(t.Context())
	written, unwritten := request("a"), request("z")
	free := b.TakePlaces()
	leaving := []<-chan result{startAcquire(ctx, b, written), startAcquire(ctx, b, unwritten)}
	staying := []<-chan result{startAcquire(t.Context(), b, request("b")), startAcquire(t.Context(), b, request("stall"))}
	awaitGathered(t, b, 4)
	free()
	awaitStall()
	cancel()
	for _, call := range leaving {
		if err := servertest.Receive(t, call).err; !errors.Is(err, context.Canceled) || errors.Is(err, locker.ErrRefused) {
			t.Errorf("got %v, want a cancellation that is not a refusal", err)
		}
	}
	withdraw := func(req locker.Request) <-chan result {
		lease := locker.Lease{Key: req.Key, ID: req.ID}
		return start(func() (locker.Lease, error) { return lease, b.Release(t.Context(), lease) })
	}
	succeed(t, withdraw(unwritten))
	withdrawal := withdraw(written)
	servertest.Eventually(t, "the withdrawal waits for the group", func() bool { return d.count(t, "pg_locks WHERE NOT granted") > 0 })
	resume()
	succeed(t, withdrawal)
	wantHeld(t, b, succeed(t, staying...)...)
	wantFree(t, b, "a", "z")
}

func (d database) testGroupUndoesDepartedMembers(t *testing.T) {
	b := open(t, d.url+"&table=departed", locker.Config{})
	held := acquire(t, b, "held")
	awaitStall, resume := d.stallGroup(t, "departed")
	ctx, cancel := context.WithCancel(t.Context())
	reqs := requests("a", "held", "retried", "z")
	free := b.TakePlaces()
	var leaving []<-chan result
	for _, req := range reqs {
		leaving = append(leaving, startAcquire(ctx, b, req))
	}
	staying := startAcquire(t.Context(), b, request("stall"))
	awaitGathered(t, b, len(reqs)+1)
	free()
	awaitStall()
	cancel()
	for _, call := range leaving {
		wantFailure(t, call, context.Canceled)
	}
	resume()
	stayed := succeed(t, staying)[0]
	servertest.Eventually(t, "the group has released three rows", func() bool { return d.count(t, "departed WHERE lock_key <> '' AND ttl_ns = 0") == 3 })
	wantHeld(t, b, held, stayed)
	if n := d.count(t, "(SELECT DISTINCT xmin::text FROM departed WHERE lock_key <> '' AND ttl_ns = 0) commits"); n != 1 {
		t.Errorf("the releases took %d commits", n)
	}
	if n := d.count(t, "departed WHERE lock_key <> '' AND token < "+strconv.FormatUint(stayed.Token, 10)+" AND ttl_ns = 0"); n != 0 {
		t.Errorf("%d releases have lowered their tokens", n)
	}

	withdraw := func(req locker.Request) error { return b.Release(t.Context(), locker.Lease{Key: req.Key, ID: req.ID}) }
	free = b.TakePlaces() // these need no statement
	succeed(t, start(func() (locker.Lease, error) { return locker.Lease{}, errors.Join(withdraw(reqs[0]), withdraw(reqs[1])) }))
	free()

	// A request that is repeated has a grant of which the group knows nothing.
	_, err := b.Acquire(t.Context(), reqs[2])
	check(t, errors.Join(err, withdraw(reqs[2])))
	wantFree(t, b, "a", "retried", "z")
}

func (d database) testLateGroupIsBarred(t *testing.T) {
	wire := &stranding{stranded: make(chan func() []byte, 1)}
	b := open(t, d.url+"&table=late", locker.Config{Dial: wire.dial})
	wire.armed.Store(true)
	for _, lease := range succeed(t, acquireInGroup(t, b, requests("a", "b", "c")...)...) {
		check(t, b.Release(t.Context(), lease))
	}
	wire.deliver(t)
	wantFree(t, b, "a", "b", "c")
}

// replyLoser breaks the connection of the next group, once the server has committed its statement.
type replyLoser struct{ armed atomic.Bool }

func (l *replyLoser) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return losingConn{conn, l}, nil
}

type losingConn struct {
	net.Conn
	*replyLoser
}

func (c losingConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if bytes.Contains(p, []byte("::bytea[]")) && c.armed.Swap(false) {
		_ = c.Conn.(*net.TCPConn).CloseWrite()
		_, _ = io.Copy(io.Discard, c.Conn)
	}
	return n, err
}

func (d database) testGroupLosesReply(t *testing.T) {
	var wire replyLoser
	b := open(t, d.url+"&table=unanswered&max_conns=2", locker.Config{Dial: wire.dial})
	keys := numberedKeys(sqlbackend.MaxGroup)
	wire.armed.Store(true)
	leases := succeed(t, acquireInGroup(t, b, requests(keys...)...)...)
	wantHeld(t, b, leases...)
	if wire.armed.Swap(true) {
		t.Error("the grants' reply was not lost")
	}
	succeed(t, releaseInGroup(t, b, leases...)...)
	wantFree(t, b, keys...)
	if wire.armed.Load() {
		t.Error("the releases' reply was not lost")
	}
}

// A member cannot know whether the group has committed, so it must be withdrawn.
func (d database) testCrashDuringGroup(t *testing.T) {
	ctx, b := t.Context(), open(t, d.url+"&table=crashed", locker.Config{})
	awaitStall, _ := d.stallGroup(t, "crashed")
	reqs := requests("a", "stall", "z")
	calls := acquireInGroup(t, b, reqs...)
	awaitStall()
	check(t, d.server.Kill(ctx))
	for _, call := range calls {
		if err := servertest.Receive(t, call).err; !errors.Is(err, locker.ErrUnavailable) || errors.Is(err, locker.ErrRefused) {
			t.Errorf("got %v, want an outage that is not a refusal", err)
		}
	}
	check(t, d.server.Start(ctx))
	wantFree(t, b, "a", "stall", "z")
}
