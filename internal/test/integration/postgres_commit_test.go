package integration

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

// postgres is a private server with a role "app", and a pool for its administrator.
type postgres struct {
	*servertest.Server
	t     *testing.T
	admin *sql.DB
}

func startPostgres(t *testing.T, args ...string) postgres {
	t.Helper()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true, Args: args})
	p := postgres{Server: server, t: t, admin: openPool(t, server.URL+"&synchronous_commit=local")}
	p.exec("CREATE ROLE app LOGIN; GRANT CREATE ON SCHEMA public TO app")
	return p
}

func openPool(t *testing.T, rawURL string) *sql.DB {
	t.Helper()
	db, err := sql.Open("pgx", rawURL)
	servertest.Must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

func (p postgres) exec(statements string) {
	p.t.Helper()
	_, err := p.admin.ExecContext(p.t.Context(), statements)
	servertest.Must(p.t, err)
}

func (p postgres) says(query string) (result bool) {
	p.t.Helper()
	servertest.Must(p.t, p.admin.QueryRowContext(p.t.Context(), query).Scan(&result))
	return result
}

// loseStandby makes the server wait for a standby that never comes.
func (p postgres) loseStandby() {
	p.t.Helper()
	p.exec("ALTER SYSTEM SET synchronous_standby_names = 'gone'")
	p.exec("SELECT pg_reload_conf()")
	servertest.Eventually(p.t, "the setting applies", func() bool { return p.says("SELECT current_setting('synchronous_standby_names') <> ''") })
	time.Sleep(200 * time.Millisecond) // the checkpointer passes it on to the sessions
}

func withTable(rawURL string) string { return strings.Replace(rawURL, "://", "+table://", 1) }

func openLocker(t *testing.T, rawURL string) locker.Locker {
	t.Helper()
	l, err := locker.OpenLocker(t.Context(), rawURL, locker.Config{})
	servertest.Must(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// A commitCase is a way to reach the server, and a write that must not be lost.
type commitCase struct {
	open    func(postgres) locker.Locker
	write   func(context.Context, locker.Locker) error
	present string // a query for whether the server has the write
}

func commitCases() map[string]commitCase {
	pooled := func(p postgres, mode string) string { return servertest.PgBouncer(p.t, p.Server, mode).URL }
	ownPool := func(p postgres) locker.Locker {
		db := openPool(p.t, p.URL)
		db.SetMaxOpenConns(1)
		b, err := sqlbackend.New(p.t.Context(), db, sqlbackend.Postgres, sqlbackend.Options{})
		servertest.Must(p.t, err)
		p.t.Cleanup(func() { _ = b.Close() })
		return b
	}
	lock := func(ctx context.Context, l locker.Locker) error {
		_, err := l.Acquire(ctx, locker.Request{Key: "k", ID: "id", TTL: time.Hour, NoWait: true})
		return err
	}
	record := func(ctx context.Context, l locker.Locker) error {
		return l.(locker.RecordStore).WriteRecord(ctx, locker.Record{Key: "k", Token: 1, Seq: 1})
	}
	const hasLock = "SELECT count(*) = 1 FROM locker_leases WHERE lock_key = 'k'"
	const hasTableRecord, hasRecord = "SELECT max(seq) = 1 FROM locker_leases_records", "SELECT max(seq) = 1 FROM locker_records"
	return map[string]commitCase{
		"table":           {func(p postgres) locker.Locker { return openLocker(p.t, withTable(p.URL)) }, lock, hasLock},
		"table-pooler":    {func(p postgres) locker.Locker { return openLocker(p.t, withTable(pooled(p, "transaction"))) }, lock, hasLock},
		"table-own-pool":  {ownPool, lock, hasLock},
		"table-record":    {ownPool, record, hasTableRecord},
		"advisory":        {func(p postgres) locker.Locker { return openLocker(p.t, p.URL) }, record, hasRecord},
		"advisory-pooler": {func(p postgres) locker.Locker { return openLocker(p.t, pooled(p, "session")) }, record, hasRecord},
	}
}

// prepare opens the backend, and creates its tables.
func (c commitCase) prepare(p postgres) locker.Locker {
	l := c.open(p)
	_, err := l.(locker.RecordStore).ClaimRecord(p.t.Context(), "k", 1)
	servertest.Must(p.t, err)
	p.exec("CHECKPOINT")
	return l
}

func TestWritesSurviveACrashWithoutSynchronousCommit(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, c := range commitCases() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := startPostgres(t, "-c", "synchronous_commit=off", "-c", "wal_writer_delay=10s", "-c", "wal_writer_flush_after=1GB")
			l := c.prepare(p)
			p.exec("SET LOCAL synchronous_commit = off; CREATE TABLE wakes_the_wal_writer ()")
			time.Sleep(100 * time.Millisecond)
			servertest.Must(t, errors.Join(c.write(t.Context(), l), p.Crash(t.Context())))
			p.admin = openPool(t, p.URL)
			if !p.says(c.present) {
				t.Error("the crash has lost the write")
			}
		})
	}
}

func TestWritesWaitForAStandbyThatTheRoleSkips(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, c := range commitCases() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := startPostgres(t)
			p.exec("ALTER ROLE ALL SET synchronous_commit = local")
			l := c.prepare(p)
			p.loseStandby()
			result := make(chan error, 1)
			go func() { result <- c.write(t.Context(), l) }()
			servertest.Eventually(t, "the write waits or ends", func() bool {
				return len(result) > 0 || p.says("SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
			})
			if len(result) > 0 {
				t.Fatalf("the write returned %v without the standby", <-result)
			}
			p.exec("ALTER SYSTEM RESET synchronous_standby_names")
			p.exec("SELECT pg_reload_conf()")
			servertest.Must(t, servertest.Receive(t, result))
		})
	}
}

// That is how an operator gets past a standby that has died.
func TestWritesSkipAStandbyThatTheServerSkips(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, c := range commitCases() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := startPostgres(t, "-c", "synchronous_commit=off")
			l := c.prepare(p)
			p.loseStandby()
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			servertest.Must(t, c.write(ctx, l))
		})
	}
}

func TestOwnPoolKeepsItsSynchronousCommit(t *testing.T) {
	t.Parallel()
	p := startPostgres(t)
	p.admin.SetMaxOpenConns(1)
	b, err := sqlbackend.New(t.Context(), p.admin, sqlbackend.Postgres, sqlbackend.Options{})
	servertest.Must(t, err)
	defer b.Close()
	_, err = b.ClaimRecord(t.Context(), "k", 1)
	servertest.Must(t, errors.Join(err, commitCases()["table"].write(t.Context(), b)))
	if !p.says("SELECT current_setting('synchronous_commit') = 'local'") {
		t.Error("the application's session has another level")
	}
}
