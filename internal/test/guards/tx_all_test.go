//go:build linux || darwin

package guards

import (
	"context"
	"database/sql"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
	"github.com/locker/locker/pgbackend"
	"github.com/locker/locker/sqlbackend"
)

type lockMap = map[string]*locker.Lock

// A guardAllFunc calls work in a GuardedTxAll.
type guardAllFunc func(locks lockMap, work func()) error

func TestGuardedTxAll(t *testing.T) {
	t.Parallel()
	onSQL := func(t *testing.T, db *sql.DB, dialect sqlbackend.Dialect) guardAllFunc {
		return func(locks lockMap, work func()) error {
			return sqlbackend.GuardedTxAll(t.Context(), db, dialect, locks, func(context.Context, *sql.Tx) error { work(); return nil })
		}
	}
	t.Run("pgx", func(t *testing.T) {
		pool := openPgxPool(t, postgresWithTable(t))
		testGuardedTxAll(t, func(locks lockMap, work func()) error {
			return pgbackend.GuardedTxAll(t.Context(), pool, locks, func(context.Context, pgx.Tx) error { work(); return nil })
		})
	})
	t.Run("postgres", func(t *testing.T) {
		testGuardedTxAll(t, onSQL(t, openPool(t, "pgx", postgresWithTable(t)), sqlbackend.Postgres))
	})
	t.Run("mariadb", func(t *testing.T) { testGuardedTxAll(t, onSQL(t, mariaDBWithTable(t), sqlbackend.MySQL)) })
}

func testGuardedTxAll(t *testing.T, guard guardAllFunc) {
	t.Helper()
	client := newClient(t)
	mustNotRun := func() { t.Error("the function ran although the guard failed") }
	former := lockMap{"a": acquire(t, client, "a"), "b": acquire(t, client, "b"), "c": acquire(t, client, "c")}
	current := make(lockMap)
	for key, lock := range former {
		servertest.Must(t, lock.Release(t.Context()))
		current[key] = acquire(t, client, key)
	}
	ran := false
	servertest.Must(t, guard(current, func() { ran = true }))
	if !ran {
		t.Error("the function did not run")
	}
	for key := range former {
		oneStale := lockMap{"a": current["a"], "b": current["b"], "c": current["c"]}
		oneStale[key] = former[key]
		servertest.WantStale(t, guard(oneStale, mustNotRun))
	}

	for want, locks := range map[string]lockMap{
		"the map of locks is empty":     nil,
		`"b": the lock is nil`:          {"a": current["a"], "b": nil},
		"readers' tokens have no order": {"a": current["a"], "read": acquire(t, client, "read", locker.WithShared())},
	} {
		if err := guard(locks, mustNotRun); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error that contains %q", err, want)
		}
	}

	// The locks' keys give the order, whatever the map calls them. Otherwise these calls would deadlock.
	opposite := []lockMap{{"from": current["a"], "to": current["b"]}, {"from": current["b"], "to": current["a"]}}
	results := make(chan error, len(opposite))
	for _, locks := range opposite {
		go func() {
			var err error
			for i := 0; i < 50 && err == nil; i++ {
				err = guard(locks, func() {})
			}
			results <- err
		}()
	}
	for range opposite {
		if err := servertest.Receive(t, results); err != nil {
			t.Error(err)
		}
	}
}

// postgresWithTable returns the URL of a server that has the guard's table, and also accepts TLS.
func postgresWithTable(t *testing.T) string {
	t.Helper()
	url := servertest.Postgres(t, servertest.PostgresOptions{Private: true, TLS: true}).URL
	execute(t, openPool(t, "pgx", url), pgbackend.GuardTable)
	return url
}

// mariaDBWithTable returns a pool of a server that has the guard's table.
func mariaDBWithTable(t *testing.T) *sql.DB {
	t.Helper()
	db := openPool(t, "mysql", "root@tcp("+servertest.MariaDB(t, servertest.MariaDBOptions{}).Addr+")/test")
	execute(t, db, sqlbackend.MySQLGuardTable)
	return db
}

func openPgxPool(t *testing.T, url string) *pgxpool.Pool {
	t.Helper()
	pool, err := pgxpool.New(t.Context(), url)
	servertest.Must(t, err)
	t.Cleanup(pool.Close)
	return pool
}

func execute(t *testing.T, db *sql.DB, statement string) {
	t.Helper()
	_, err := db.ExecContext(t.Context(), statement)
	servertest.Must(t, err)
}

func newClient(t *testing.T) *locker.Client {
	t.Helper()
	client, err := locker.New(membackend.NewStore().Locker())
	servertest.Must(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func acquire(t *testing.T, client *locker.Client, key string, opts ...locker.Option) *locker.Lock {
	t.Helper()
	lock, err := client.Acquire(t.Context(), key, opts...)
	servertest.Must(t, err)
	return lock
}
