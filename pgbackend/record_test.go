package pgbackend_test

import (
	"bytes"
	"errors"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend"
)

func claim(t *testing.T, l *pgbackend.Backend, key string, token uint64) locker.Record {
	t.Helper()
	rec, err := l.ClaimRecord(t.Context(), key, token)
	if err != nil {
		t.Error(err)
	}
	return rec
}

var wantRecord = servertest.WantRecord

var wantStale = servertest.WantStale

// Names and values stay text, whatever the session's settings, and prefixes share nothing.
func TestRecordsAreQuoted(t *testing.T) {
	t.Parallel()
	exec(t, direct(t, shared(t)), `CREATE SCHEMA IF NOT EXISTS "a$1'b"`)
	params := "&bytea_output=escape&standard_conforming_strings=off&sequence=" + url.QueryEscape("a$1'b.tokens")
	l, other := open(t, exampleURL+params+"&prefix="+url.QueryEscape(`$2'\`)), open(t, exampleURL+params)
	rec := locker.Record{Key: `é'\$3`, Token: 1 << 53, Seq: 7, Value: bytes.Repeat([]byte("\x00\xff'\\"), locker.MaxRecordSize/4)}
	claim(t, l, rec.Key, rec.Token)
	if err := l.WriteRecord(t.Context(), rec); err != nil {
		t.Fatal(err)
	}
	wantRecord(t, l, rec)
	wantRecord(t, other, locker.Record{Key: rec.Key})
	_, err := l.ClaimRecord(t.Context(), rec.Key, rec.Token-1)
	wantStale(t, err)
	wantStale(t, l.WriteRecord(t.Context(), locker.Record{Key: rec.Key, Token: rec.Token, Seq: 6}))
	if err := l.DeleteRecord(t.Context(), rec.Key); err != nil {
		t.Error(err)
	}
	wantRecord(t, l, locker.Record{Key: rec.Key})
}

// Only a claim creates the table. A role that may not is told what to run.
func TestRecordTable(t *testing.T) {
	t.Parallel()
	server := start(t)
	l, admin := open(t, server.URL), direct(t, server.URL)
	cycle(t, l, 0)
	wantRecord(t, l, locker.Record{Key: "k"})
	wantStale(t, l.WriteRecord(t.Context(), locker.Record{Key: "k", Token: 1}))
	if err := l.DeleteRecord(t.Context(), "k"); err != nil {
		t.Error(err)
	}
	_, err := open(t, server.URL+"&ddl=false").ClaimRecord(t.Context(), "k", 1)
	wantError(t, err, "CREATE TABLE")
	if tables := column(t, admin, "SELECT tablename::text FROM pg_tables WHERE schemaname = 'public'"); len(tables) > 0 {
		t.Fatalf("created %q", tables)
	}

	exec(t, admin, "REVOKE CREATE ON SCHEMA public FROM PUBLIC")
	appURL := withRole(t, server.URL, "")
	app := open(t, appURL)
	if _, err = app.ClaimRecord(t.Context(), "k", 1); err == nil {
		t.Fatal("a role without CREATE made the table")
	}
	_, advice, _ := strings.Cut(err.Error(), "have an administrator run ")
	exec(t, admin, strings.Replace(advice, "<role>", "app", 1))
	claim(t, app, "k", 1)
	exec(t, admin, "ALTER ROLE app SET default_transaction_read_only = on")
	wantRecord(t, open(t, appURL), locker.Record{Key: "k", Token: 1})

	exec(t, admin, "DROP TABLE locker_records")
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() { claim(t, l, "k", 1) })
	}
	all.Wait()
}

// Records have their own sessions: waiters do not delay them, and they do not delay waiters.
func TestRecordsAndWaitersAreIndependent(t *testing.T) {
	t.Parallel()
	const waits, reads = "EXECUTE locker_wait", "locker_records"
	acquire(t, open(t, shared(t)), request("k"))
	call := map[string]func(*pgbackend.Backend){ // the calls end when the Backend is closed
		waits: func(l *pgbackend.Backend) { _, _ = l.Acquire(t.Context(), request("k")) },
		reads: func(l *pgbackend.Backend) { _, _ = l.ReadRecord(t.Context(), "k") },
	}
	for stall, other := range map[string]string{waits: reads, reads: waits} {
		var stalled, passed atomic.Int64
		l := tap(t, shared(t)+"&waiters=2", func(_ *tapped, p []byte) ([]byte, error) {
			if bytes.Contains(p, []byte(stall)) {
				stalled.Add(1)
				return nil, nil
			}
			passed.Add(int64(bytes.Count(p, []byte(other))))
			return p, nil
		})
		var all sync.WaitGroup
		for range 100 {
			all.Go(func() { call[stall](l) })
		}
		eventually(t, "two sessions are stalled", func() bool { return stalled.Load() >= 2 })
		all.Go(func() { call[other](l) })
		eventually(t, other+" overtakes "+stall, func() bool { return passed.Load() > 0 })
		if err := l.Close(); err != nil {
			t.Error(err)
		}
		all.Wait()
	}
}

// A frozen transaction fails claims after a bounded wait. It delays neither reads nor locks.
func TestRecordInOpenTransaction(t *testing.T) {
	t.Parallel()
	l, conn, admin := open(t, shared(t)), direct(t, shared(t)), direct(t, shared(t))
	lease := acquire(t, l, request("k"))
	before := claim(t, l, "k", lease.Token)
	next := locker.Record{Key: "k", Token: lease.Token, Seq: 1, Value: []byte("saved")}
	tx := begin(t, conn)
	if err := l.WriteRecordTx(t.Context(), pgbackend.InTx(tx), next); err != nil {
		t.Fatal(err)
	}
	wantStale(t, l.WriteRecordTx(t.Context(), pgbackend.InTx(tx), next))

	claimed := make(chan error, 1)
	go func() {
		_, err := l.ClaimRecord(t.Context(), "k", lease.Token)
		claimed <- err
	}()
	var blocked []string
	eventually(t, "the claim waits", func() bool {
		blocked = column(t, admin, "SELECT pid::text FROM pg_stat_activity WHERE $1 = ANY (pg_blocking_pids(pid))", conn.PgConn().PID())
		return len(blocked) > 0
	})
	if session, _, err := l.InspectSession(t.Context(), "k"); err != nil || session.PID == number(t, blocked[0]) {
		t.Errorf("the claim waits on the lock's session %d (%v)", session.PID, err)
	}
	wantRecord(t, l, before)
	err := <-claimed
	if wantError(t, err, "another transaction"); !errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}
	if err := tx.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantRecord(t, l, next)
	release(t, l, lease)
}

func TestReviewSaysWhetherRecordsSurvive(t *testing.T) {
	t.Parallel()
	wantFinding(t, open(t, start(t, "-c", "fsync=on", "-c", "synchronous_commit=off").URL), "persistence", locker.SeverityOK)
	wantFinding(t, open(t, start(t, "-c", "fsync=off").URL), "persistence", locker.SeverityWarning)
}

// Sessions that hold locks and stay healthy are no reason to repeat a statement that ends new ones.
func TestFailureOfANewSessionEndsTheRepeats(t *testing.T) {
	t.Parallel()
	server := start(t)
	l, admin := open(t, server.URL), direct(t, server.URL)
	claim(t, l, "k", 1)
	for i := range 3 { // a session for each TTL, of which one was idle
		acquire(t, l, withTTL(request(strconv.Itoa(i)), long<<i))
	}
	exec(t, admin, `CREATE SEQUENCE writes;
		CREATE FUNCTION end_session() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			PERFORM nextval('writes'), pg_terminate_backend(pg_backend_pid()), pg_sleep(10);
		END $$;
		CREATE TRIGGER end_session BEFORE UPDATE ON locker_records EXECUTE FUNCTION end_session()`)
	if err := l.WriteRecord(t.Context(), locker.Record{Key: "k", Token: 1, Seq: 1}); !errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}
	if writes := number(t, column(t, admin, "SELECT last_value::text FROM writes")[0]); writes != 2 {
		t.Errorf("the write was sent %d times, want 2", writes)
	}
}
