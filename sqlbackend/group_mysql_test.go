package sqlbackend_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

func TestSharedStatements(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, start := range mysqlServers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := start(t, oddMariaDB...)
			t.Run("AnyText", d.testSharedStatementsKeepText)
			t.Run("Reads", d.testSharedRead)
			t.Run("SlowServer", d.testSlowServerSharesFewerReads)
			t.Run("SlowCommits", d.testBackedUpReleasesAreShared)
			t.Run("FullPool", d.testGroupWaitsForFullPool)
			t.Run("PartlyWritten", d.testPartlyWrittenGroup)
			t.Run("Inserts", d.testSharedInsert)
			t.Run("StaleRelease", d.testSharedReleaseOfLostLock)
			t.Run("RefusedRow", d.testSharedReleaseOfRefusedRow)
			t.Run("LockedRows", d.testGroupWithLockedRows)
			t.Run("UncommittedInsert", d.testInsertsBesideUncommittedOne)
			t.Run("CanceledCaller", d.testCanceledMember)
			t.Run("LostReply", d.testSharedWritesLoseReply)
			t.Run("LostRequest", d.testSharedReleaseIsLost)
			t.Run("LostLocks", d.testUnansweredReleasesOfLostLocks)
			t.Run("Renewed", d.testGroupReleasesRenewedLeases)
			t.Run("OtherLeases", d.testGroupSparesOtherLeases)
			t.Run("Successor", d.testUnansweredReleaseWithSuccessor)
			t.Run("Start", d.testTTLStartsWithTheStatement)
			t.Run("Order", d.testLoserOfARaceGoesFirst)
			t.Run("OpenTransaction", d.testGroupsInOpenTransaction)
			t.Run("ReadOnly", d.testSharedWritesOnDemotedPrimary)
			if d.isMariaDB(t) {
				t.Run("DepartedMembers", d.testSharedInsertIsUndone)
				t.Run("InDoubt", d.testSharedInsertStaysInDoubt)
				t.Run("NoTableOnDisk", d.testWritesNeedNoTableOnDisk)
			} else {
				t.Run("Hypergraph", d.testHypergraphOptimizer)
			}
		})
	}
}

// newLease returns a lease that no server has granted.
func newLease(key string, token uint64) locker.Lease {
	return locker.Lease{Key: key, ID: rand.Text(), Token: token, TTL: time.Minute}
}

func startPut(ctx context.Context, b *sqlbackend.Backend, lease locker.Lease, old casbackend.Version) <-chan result {
	return start(func() (locker.Lease, error) {
		_, err := b.Store().Put(ctx, lease.Key, old, casbackend.Record{ID: lease.ID, Holder: lease.Holder, Token: lease.Token, TTL: lease.TTL})
		return lease, err
	})
}

// insertTogether starts inserts that share a statement, if the server allows that.
func insertTogether(t *testing.T, b *sqlbackend.Backend, leases ...locker.Lease) (calls []<-chan result) {
	t.Helper()
	defer b.TakePlaces()()
	for _, lease := range leases {
		calls = append(calls, startPut(t.Context(), b, lease, ""))
	}
	servertest.Eventually(t, "the inserts wait", func() bool { return max(b.Gathered(), b.Waiting()) == len(leases) })
	return calls
}

// wantOneStatement checks that the rows were written at the same time. A group that failed would otherwise
// go unnoticed, because its members then succeed alone.
func (d database) wantOneStatement(t *testing.T, what, rows string) {
	t.Helper()
	if n := d.count(t, "(SELECT DISTINCT written_us FROM "+rows+") times"); n != 1 {
		t.Errorf("the %s took %d statements", what, n)
	}
}

func (d database) testSharedStatementsKeepText(t *testing.T) {
	texts := []string{"a", "A", "a ", "á", "😀", "NULL", `"`, `\`, "');--", "?", "{now}", "1", "01", strings.Repeat("x", 512)}
	for table, b := range map[string]*sqlbackend.Backend{
		"interpolated": open(t, d.url+"&table=interpolated", locker.Config{}),
		"prepared":     d.onApplicationPool(t, "prepared"),
	} {
		check(t, b.CreateFloor(t.Context())) // without that row, single inserts deadlock
		rows := table + " WHERE LENGTH(lock_key) > 0"
		leases, reqs := make([]locker.Lease, len(texts)), requests(texts...)
		for i, text := range texts {
			reqs[i].ID = `'\?` + strconv.Itoa(i)
			reqs[i].Holder = strings.Repeat("é\x00", 20*i)
			reqs[i].TTL += time.Duration(i)
			leases[i] = locker.Lease{Key: text, ID: reqs[i].ID, Holder: reqs[i].Holder, Token: 1<<52 + uint64(i), TTL: reqs[i].TTL}
		}
		succeed(t, insertTogether(t, b, leases...)...)
		for _, l := range leases {
			wantRow(t, b, l.Key, casbackend.Record{ID: l.ID, Holder: l.Holder, Token: l.Token, TTL: l.TTL})
		}
		if d.isMariaDB(t) {
			d.wantOneStatement(t, "inserts", rows)
		}

		repeated := succeed(t, acquireInGroup(t, b, reqs...)...) // each must find its own ID
		succeed(t, releaseInGroup(t, b, repeated...)...)
		for _, l := range leases {
			wantRow(t, b, l.Key, casbackend.Record{ID: l.ID, Token: l.Token})
		}
		d.wantOneStatement(t, "releases", rows)
	}
}

func wantRow(t *testing.T, b *sqlbackend.Backend, key string, want casbackend.Record) {
	t.Helper()
	if e, err := b.Store().Get(t.Context(), key); err != nil || e.Record != want {
		t.Errorf("key %q has %+v, %v; want %+v", key, e.Record, err, want)
	}
}

func (d database) setFloor(t *testing.T, table string, floor uint64) {
	t.Helper()
	d.exec(t, "DELETE FROM "+table+" WHERE lock_key = ''")
	d.exec(t, fmt.Sprintf("INSERT INTO %s VALUES ('', '', '', '', %d, 0, 0)", table, floor))
}

func (d database) testSharedRead(t *testing.T) {
	const floor uint64 = 1 << 52 // as after the clock was set back
	network := newNetwork(t)
	b := open(t, d.url+"&table=looked", locker.Config{Dial: network.DialContext})
	acquire(t, b, "held")
	d.setFloor(t, "looked", floor)
	reads := network.Naming("WHERE lock_key IN (COALESCE")
	calls := acquireInGroup(t, b, requests("held", "new")...)
	wantFailure(t, calls[0], locker.ErrHeld)
	if token := succeed(t, calls[1])[0].Token; token != floor+1 || reads() != 1 {
		t.Errorf("got token %d after %d reads, want %d after one", token, reads(), floor+1)
	}
}

func (d database) testSharedInsert(t *testing.T) {
	b := open(t, d.url+"&table=added", locker.Config{})
	held := acquire(t, b, "held")
	d.setFloor(t, "added", 5)
	for _, refused := range []locker.Lease{newLease("held", 6), newLease("low", 5)} {
		calls := insertTogether(t, b, newLease("a"+refused.Key, 6), refused, newLease("z"+refused.Key, 6))
		wantFailure(t, calls[1], casbackend.ErrConflict)
		wantHeld(t, b, succeed(t, calls[0], calls[2])...)
	}
	wantHeld(t, b, held)
	wantFree(t, b, "low")
}

func (d database) testSharedReleaseOfLostLock(t *testing.T) {
	b := open(t, d.url+"&table=stale", locker.Config{})
	broken := acquire(t, b, "broken")
	check(t, b.Break(t.Context(), locker.Holding{Key: broken.Key, Token: broken.Token}))
	next := acquire(t, b, "broken")
	// As if the next holder had renewed during the release. Only the row count then shows the loss.
	d.exec(t, "UPDATE stale SET written_us = written_us + 60000000 WHERE lock_key = 'broken'")
	calls := releaseInGroup(t, b, acquire(t, b, "a"), broken, acquire(t, b, "z"))
	wantFailure(t, calls[1], locker.ErrLost)
	succeed(t, calls[0], calls[2])
	wantHeld(t, b, next)
	wantFree(t, b, "a", "z")
}

func (d database) testSharedReleaseOfRefusedRow(t *testing.T) {
	b := open(t, d.url+"&table=checked", locker.Config{})
	d.exec(t, "ALTER TABLE checked ADD CONSTRAINT stays_held CHECK (lock_key <> 'refused' OR ttl_ns > 0)")
	calls := releaseInGroup(t, b, acquire(t, b, "a"), acquire(t, b, "refused"), acquire(t, b, "z"))
	wantError(t, servertest.Receive(t, calls[1]).err, "stays_held")
	succeed(t, calls[0], calls[2])
	wantFree(t, b, "a", "z")
}

func (d database) testInsertsBesideUncommittedOne(t *testing.T) {
	b := d.onApplicationPool(t, "inserted")
	d.setFloor(t, "inserted", 0)
	tx, err := d.BeginTx(t.Context(), nil)
	check(t, err)
	_, err = tx.ExecContext(t.Context(), "INSERT INTO inserted VALUES ('m', 'v', '', '', 1, 0, 0)")
	check(t, err)
	calls := insertTogether(t, b, newLease("a", 1), newLease("m", 1), newLease("z", 1))
	wantHeld(t, b, succeed(t, calls[0], calls[2])...)
	check(t, tx.Rollback())
	wantHeld(t, b, succeed(t, calls[1])...)
}

// A group has more members than casbackend would repeat.
func (d database) testSharedWritesLoseReply(t *testing.T) {
	network := newNetwork(t)
	b := open(t, d.url+"&table=unanswered&max_conns=2", locker.Config{Dial: network.DialContext})
	keys := numberedKeys(sqlbackend.MaxGroup)
	leases := succeed(t, acquireInGroup(t, b, requests(keys...)...)...)
	swallowed := network.SwallowReply()
	updates := network.Naming("UPDATE ")
	succeed(t, releaseInGroup(t, b, leases...)...)
	servertest.Receive(t, swallowed)
	wantFree(t, b, keys...)
	if n := updates(); n != 1 {
		t.Errorf("the releases took %d updates, although the first had written them", n)
	}
	if !d.isMariaDB(t) {
		return
	}
	for i, key := range keys {
		leases[i] = newLease("new"+key, 1)
	}
	swallowed = network.SwallowReply()
	wantHeld(t, b, succeed(t, insertTogether(t, b, leases...)...)...)
	servertest.Receive(t, swallowed)
}

func (d database) testSharedReleaseIsLost(t *testing.T) {
	network := newNetwork(t)
	b := open(t, d.url+"&table=undelivered&max_conns=2", locker.Config{Dial: network.DialContext})
	leases := []locker.Lease{acquire(t, b, "a"), acquire(t, b, "b")}
	updates := network.Naming("UPDATE ")
	network.Hold()
	calls := releaseInGroup(t, b, leases...)
	servertest.Eventually(t, "the group is sent", func() bool { return updates() > 0 })
	network.Reset()
	network.Heal()
	succeed(t, calls...)
	wantFree(t, b, "a", "b")
}

// One shared read queues many grants. However slow the commits, that queue must not use up their TTLs.
func (d database) testTTLStartsWithTheStatement(t *testing.T) {
	b := open(t, d.url+"&table=started&max_conns=2", locker.Config{})
	keys := numberedKeys(8)
	for _, kind := range []string{"new", "recurring"} {
		leases := succeed(t, acquireInGroup(t, b, requests(keys...)...)...)
		slices.SortFunc(leases, func(a, b locker.Lease) int { return a.Start.Compare(b.Start) })
		var previous time.Time // the server and this test have the same clock
		for _, lease := range leases {
			e, err := b.Store().Get(t.Context(), lease.Key)
			check(t, err)
			if late := lease.Start.Sub(e.Written); late > time.Microsecond {
				t.Errorf("the lease of a %s key starts %v after its row's", kind, late)
			}
			if kind == "recurring" && lease.Start.Before(previous) {
				t.Errorf("a lease starts %v before the previous grant was sent", previous.Sub(lease.Start))
			}
			previous = e.Written
			check(t, b.Release(t.Context(), lease))
		}
	}
}

func (d database) testLoserOfARaceGoesFirst(t *testing.T) {
	ctx, b := t.Context(), open(t, d.url+"&table=queued&max_conns=2", locker.Config{})
	held := acquire(t, b, "released")
	version, err := b.Store().Put(ctx, "granted", "", casbackend.Record{Token: 1})
	check(t, err)
	contested, err := b.Store().Put(ctx, "retried", "", casbackend.Record{Token: 1})
	check(t, err)
	loser := newLease("retried", 2)
	wantFailure(t, startPut(ctx, b, loser, "stale"), casbackend.ErrConflict)

	free := b.TakePlaces()
	grant := startPut(ctx, b, newLease("granted", 2), version)
	servertest.Eventually(t, "the grant waits", func() bool { return b.Waiting() == 1 })
	release := start(func() (locker.Lease, error) { return held, b.Release(ctx, held) })
	servertest.Eventually(t, "the release waits", func() bool { return b.Waiting() == 2 })
	retry := startPut(ctx, b, loser, contested)
	servertest.Eventually(t, "the retry waits", func() bool { return b.Waiting() == 3 })
	free()
	succeed(t, grant, release, retry)
	const order = "SELECT GROUP_CONCAT(lock_key ORDER BY written_us) FROM queued WHERE lock_key <> ''" // without the floor
	if got := inSession(t, b, order); got != "released,retried,granted" {
		t.Errorf("the rows were written in the order %s", got)
	}
}

// The application has returned its connection to the pool in the middle of a transaction.
func (d database) testGroupsInOpenTransaction(t *testing.T) {
	app := mysqlDatabase(t, d.server)
	app.SetMaxOpenConns(1)
	b := app.onApplicationPool(t, "uncommitted")
	leases := []locker.Lease{acquire(t, b, "a"), acquire(t, b, "b")}
	app.exec(t, "BEGIN")
	succeed(t, releaseInGroup(t, b, leases...)...)
	other := d.onApplicationPool(t, "uncommitted")
	wantFree(t, other, "a", "b")

	released := acquire(t, other, "a")
	app.exec(t, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
	app.exec(t, "START TRANSACTION WITH CONSISTENT SNAPSHOT") // in which the key stays held
	check(t, other.Release(t.Context(), released))
	succeed(t, acquireInGroup(t, b, requests("a", "b")...)...)
}

// The user is root, who can write in spite of read_only.
func (d database) testSharedWritesOnDemotedPrimary(t *testing.T) {
	b := open(t, d.url+"&table=demoted", locker.Config{})
	leases := []locker.Lease{acquire(t, b, "a"), acquire(t, b, "b")}
	d.exec(t, "SET GLOBAL read_only = 1")
	defer d.exec(t, "SET GLOBAL read_only = 0")
	for _, call := range releaseInGroup(t, b, leases...) {
		wantFailure(t, call, locker.ErrUnavailable)
	}
	for _, call := range insertTogether(t, b, newLease("c", 1), newLease("d", 1)) {
		wantFailure(t, call, casbackend.ErrConflict)
	}
	for _, call := range acquireInGroup(t, b, requests("a", "b")...) {
		wantFailure(t, call, locker.ErrUnavailable)
	}
}

func (d database) testSharedInsertIsUndone(t *testing.T) {
	b := open(t, d.url+"&table=departed", locker.Config{})
	b.ActBusy()
	ctx, cancel := context.WithCancel(t.Context())
	left := make(chan struct{})
	b.AfterSharedInsert(func() {
		cancel()
		<-left
	})
	req := request("k")
	wantFailure(t, startAcquire(ctx, b, req), context.Canceled)
	granted, err := b.Inspect(t.Context(), req.Key)
	close(left)
	check(t, err)
	servertest.Eventually(t, "the group has released the row", func() bool { return d.count(t, "departed WHERE ttl_ns > 0") == 0 })
	wantRow(t, b, req.Key, casbackend.Record{Token: granted.Token})

	defer b.TakePlaces()() // the withdrawal needs no statement
	withdrawal := locker.Lease{Key: req.Key, ID: req.ID}
	succeed(t, start(func() (locker.Lease, error) { return withdrawal, b.Release(t.Context(), withdrawal) }))
}

// The insert takes effect, but its reply is lost, and the repeat cannot be sent.
func (d database) testSharedInsertStaysInDoubt(t *testing.T) {
	network := newNetwork(t)
	b := open(t, d.url+"&table=doubted&max_conns=2", locker.Config{Dial: network.DialContext})
	b.ActBusy()
	b.AfterSharedInsert(func() { _ = network.Close() })
	network.SwallowReply()
	err := servertest.Receive(t, startPut(t.Context(), b, newLease("k", 1), "")).err
	if err == nil || errors.Is(err, locker.ErrRefused) {
		t.Errorf("got %v, want an unknown outcome", err)
	}
}

// A trigger keeps one row as it is, so the statement changes fewer rows than it has locked.
func (d database) testPartlyWrittenGroup(t *testing.T) {
	b := open(t, d.url+"&table=partly", locker.Config{})
	leases := []locker.Lease{acquire(t, b, "a"), acquire(t, b, "kept")}
	d.exec(t, `CREATE TRIGGER keep BEFORE UPDATE ON partly FOR EACH ROW IF OLD.lock_key = 'kept' THEN
		SET NEW.version = OLD.version, NEW.ttl_ns = OLD.ttl_ns, NEW.written_us = OLD.written_us; END IF`)
	calls := releaseInGroup(t, b, leases...)
	succeed(t, calls[0])
	d.exec(t, "DROP TRIGGER keep")
	succeed(t, calls[1])
	wantFree(t, b, "a", "kept")
}

func (d database) testSlowServerSharesFewerReads(t *testing.T) {
	network := newNetwork(t)
	// The statements use the one open connection. A group would give up on a login at this speed.
	b := open(t, d.url+"&table=slow&max_conns=2", locker.Config{Dial: network.DialContext})
	held := acquire(t, b, "held")
	network.Delay(0, 60*time.Millisecond)
	reads := network.Naming("WHERE lock_key IN (COALESCE")
	free := b.TakePlaces()
	b.SetReplyTime(30 * time.Millisecond)
	var calls []<-chan result
	for _, key := range numberedKeys(12) {
		calls = append(calls, start(func() (locker.Lease, error) {
			_, err := b.Store().Get(t.Context(), key)
			return locker.Lease{}, err
		}))
	}
	servertest.Eventually(t, "four groups of three wait", func() bool { return b.Waiting() == 4 && b.Gathered() == 3 })
	b.SetReplyTime(time.Second)
	release := start(func() (locker.Lease, error) { return held, b.Release(t.Context(), held) })
	servertest.Eventually(t, "a release waits alone", func() bool { return b.Waiting() == 5 && b.Gathered() == 3 })
	free()
	succeed(t, release)
	succeed(t, calls...)
	if n := reads(); n != 12 {
		t.Errorf("the groups took %d reads, although the server had slowed down too much to share any", n)
	}
}

// The commit that has granted many locks was slow. Their releases must not take that long each.
func (d database) testBackedUpReleasesAreShared(t *testing.T) {
	b := open(t, d.url+"&table=backlog&max_conns=2", locker.Config{})
	leases := succeed(t, acquireInGroup(t, b, requests(numberedKeys(8)...)...)...)
	free := b.TakePlaces()
	b.SetReplyTime(100 * time.Millisecond)
	var calls []<-chan result
	for i, lease := range leases {
		calls = append(calls, start(func() (locker.Lease, error) { return lease, b.Release(t.Context(), lease) }))
		servertest.Eventually(t, "only the first release waits alone", func() bool { return b.Waiting() > 0 && b.Gathered() == i })
	}
	free()
	succeed(t, calls...)
}

func (d database) testWritesNeedNoTableOnDisk(t *testing.T) {
	b := open(t, d.url+"&table=plain&max_conns=2", locker.Config{})
	created := func() (n int) {
		check(t, b.DB().QueryRowContext(t.Context(), "SHOW SESSION STATUS LIKE 'Created_tmp_disk_tables'").Scan(new(string), &n))
		return n
	}
	before := created()
	check(t, b.Release(t.Context(), acquire(t, b, "a")))
	succeed(t, releaseInGroup(t, b, acquire(t, b, "a"), acquire(t, b, "b"))...)
	succeed(t, insertTogether(t, b, newLease("c", 1), newLease("d", 1))...)
	if n := created() - before; n > 0 {
		t.Errorf("the writes have created %d temporary tables on disk", n)
	}
}

func (d database) testHypergraphOptimizer(t *testing.T) {
	d.exec(t, "SET GLOBAL optimizer_switch = 'hypergraph_optimizer=on'")
	app := mysqlDatabase(t, d.server) // only new sessions have it
	app.testLockedRows(t)
	app.exec(t, "DROP TABLE IF EXISTS locked")
	app.testGroupWithLockedRows(t)
}
