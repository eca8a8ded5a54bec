package drivers

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
	"github.com/locker/locker/pgbackend"
	"github.com/locker/locker/sqlbackend"
)

// workout is what every driver must get through. Its Clients stand for two processes.
type workout struct {
	server        *servertest.Server
	db            *sql.DB
	first, second *locker.Client
}

func newClient(t *testing.T, db *sql.DB) *locker.Client {
	t.Helper()
	backend, err := sqlbackend.New(t.Context(), db, sqlbackend.Postgres, sqlbackend.Options{PollInterval: 20 * time.Millisecond})
	must(t, err)
	t.Cleanup(func() { _ = backend.Close() })
	client, err := locker.New(backend, locker.WithTTL(time.Minute))
	must(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func renew(ctx context.Context, lock *locker.Lock) error { return lock.Extend(ctx) }

func wantHeld(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, locker.ErrHeld) {
		t.Errorf("got %v, want ErrHeld", err)
	}
}

func wantText(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error that contains %q", err, text)
	}
}

// begin starts a transaction with some statements.
func (w workout) begin(t *testing.T, statements ...string) *sql.Tx {
	t.Helper()
	tx, err := w.db.Begin()
	must(t, err)
	t.Cleanup(func() { _ = tx.Rollback() })
	for _, statement := range statements {
		_, err := tx.Exec(statement)
		must(t, err)
	}
	return tx
}

func (w workout) refusalAndRenewal(t *testing.T) {
	const key = `it's $1 \ "é"` // Bun puts the arguments into the statement itself
	lock, err := w.first.Acquire(t.Context(), key)
	must(t, err)
	must(t, renew(t.Context(), lock))
	wantHeld(t, w.second.Do(t.Context(), key, renew, locker.WithNoWait()))
	must(t, lock.Release(t.Context()))
	must(t, w.second.Do(t.Context(), key, renew, locker.WithNoWait()))
}

// manyKeys makes more calls than there are connections, so that they share statements.
func (w workout) manyKeys(t *testing.T) {
	errs := make([]error, 40)
	var calls sync.WaitGroup
	for i := range errs {
		calls.Go(func() { errs[i] = w.first.Do(t.Context(), fmt.Sprint("order/", i), renew) })
	}
	calls.Wait()
	must(t, errors.Join(errs...))
	if strings.Contains(w.server.Log(), "unnest") { // the calls have then gone on one by one
		t.Errorf("a shared statement has failed:\n%s", w.server.Log())
	}
}

func (w workout) job(t *testing.T) {
	runs := 0
	report := job.Job{Key: "report", Work: func(ctx context.Context, run *job.Run) error {
		runs++
		tx := w.begin(t)
		must(t, run.SaveTx(ctx, sqlbackend.InTx(tx), []byte("half")))
		return tx.Commit()
	}}
	must(t, report.Do(t.Context(), w.first))
	must(t, report.Do(t.Context(), w.second))
	if runs != 2 {
		t.Errorf("the job ran %d times, want 2", runs)
	}
}

func (w workout) guards(t *testing.T) {
	for _, guard := range []func(tx *sql.Tx, token uint64) error{
		func(tx *sql.Tx, token uint64) error { return pgbackend.GuardSQL(t.Context(), tx, "k", token) },
		func(tx *sql.Tx, token uint64) error {
			return sqlbackend.Guard(t.Context(), tx, sqlbackend.Postgres, "k", token)
		},
	} {
		tx := w.begin(t)
		wantText(t, guard(tx, 2), "create it with")
		must(t, tx.Rollback())
		tx = w.begin(t, sqlbackend.PostgresGuardTable)
		must(t, guard(tx, 2))
		servertest.WantStale(t, guard(tx, 1))
		must(t, tx.Rollback())
	}
}

// canceledGuardOnConn sets a tenant on a Conn, and resets it after a GuardedTx that was canceled.
func (w workout) canceledGuardOnConn(t *testing.T) {
	must(t, w.begin(t, sqlbackend.PostgresGuardTable).Commit())
	lock, err := w.first.Acquire(t.Context(), "tenant")
	must(t, err)
	for round := range 30 {
		conn, err := w.db.Conn(t.Context())
		must(t, err)
		var session int
		must(t, conn.QueryRowContext(t.Context(), "SELECT pg_backend_pid()").Scan(&session))
		_, err = conn.ExecContext(t.Context(), "SET application_name = 'tenant'")
		must(t, err)

		ctx, cancel := context.WithCancel(t.Context())
		err = sqlbackend.GuardedTx(ctx, conn, sqlbackend.Postgres, lock, func(ctx context.Context, _ *sql.Tx) error {
			cancel()
			time.Sleep(time.Duration(round) * 50 * time.Microsecond) // meets each stage of package sql's rollback
			return ctx.Err()
		})
		cancel()
		wantText(t, err, "context canceled")
		_, _ = conn.ExecContext(t.Context(), "RESET application_name") // fails if the Conn is closed
		_ = conn.Close()

		servertest.Eventually(t, "the session has ended or lost its tenant", func() bool {
			const query = "SELECT count(*) FROM pg_stat_activity WHERE pid = $1 AND application_name = 'tenant'"
			var kept int
			return w.db.QueryRowContext(t.Context(), query, session).Scan(&kept) == nil && kept == 0
		})
	}
	_, err = w.db.ExecContext(t.Context(), "DROP TABLE locker_guards")
	must(t, err)
}

func (w workout) transactionLock(t *testing.T) {
	must(t, pgbackend.LockSQLTx(t.Context(), w.begin(t), "k"))
	wantHeld(t, pgbackend.LockSQLTx(t.Context(), w.begin(t, "SET LOCAL lock_timeout = 10"), "k"))
}

func (w workout) tableWithoutKey(t *testing.T) {
	must(t, w.begin(t, "CREATE TABLE copied AS TABLE locker_leases").Commit())
	_, err := sqlbackend.New(t.Context(), w.db, sqlbackend.Postgres, sqlbackend.Options{Table: "copied"})
	wantText(t, err, "no primary key")
}

func (w workout) restart(t *testing.T) {
	lock, err := w.first.Acquire(t.Context(), "leader")
	must(t, err)
	w.begin(t, "LOCK TABLE locker_leases") // so that the restart interrupts a statement
	waited := make(chan error, 1)
	go func() { waited <- w.second.Do(t.Context(), "leader", renew, locker.WithWait(time.Minute)) }()
	servertest.Eventually(t, "the waiter has sent a statement", func() (blocked bool) {
		must(t, w.db.QueryRow("SELECT count(*) > 0 FROM pg_locks WHERE NOT granted").Scan(&blocked))
		return blocked
	})
	must(t, w.server.Restart(t.Context()))
	must(t, renew(t.Context(), lock))
	must(t, lock.Release(t.Context()))
	must(t, servertest.Receive(t, waited))
}
