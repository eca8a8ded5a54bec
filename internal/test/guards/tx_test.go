//go:build linux || darwin

package guards

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
	"github.com/locker/locker/pgbackend"
	"github.com/locker/locker/sqlbackend"
)

const insertPayment = "INSERT INTO payments VALUES (1)"

// A payFunc inserts a payment in a GuardedTx, and then calls finish. It always uses the same connection.
type payFunc func(ctx context.Context, lock *locker.Lock, finish func() error) error

func TestGuardedTx(t *testing.T) {
	t.Parallel()
	t.Run("pgx", func(t *testing.T) {
		url := servertest.Postgres(t, servertest.PostgresOptions{Private: true}).URL
		conn, err := pgx.Connect(t.Context(), url)
		servertest.Must(t, err)
		defer conn.Close(t.Context())
		testGuardedTx(t, openPool(t, "pgx", url), pgbackend.GuardTable, func(ctx context.Context, lock *locker.Lock, finish func() error) error {
			return pgbackend.GuardedTx(ctx, conn, lock, func(ctx context.Context, tx pgx.Tx) error {
				_, err := tx.Exec(ctx, insertPayment)
				return errors.Join(err, finish())
			})
		})
	})
	t.Run("postgres", func(t *testing.T) {
		db := openPool(t, "pgx", servertest.Postgres(t, servertest.PostgresOptions{Private: true}).URL)
		testGuardedTx(t, db, sqlbackend.PostgresGuardTable, payOnConn(t, db, sqlbackend.Postgres))
	})
	t.Run("mariadb", func(t *testing.T) {
		db := openPool(t, "mysql", "root@tcp("+servertest.MariaDB(t, servertest.MariaDBOptions{}).Addr+")/test")
		testGuardedTx(t, db, sqlbackend.MySQLGuardTable, payOnConn(t, db, sqlbackend.MySQL))
	})
}

func openPool(t *testing.T, driver, source string) *sql.DB {
	t.Helper()
	db, err := sql.Open(driver, source)
	servertest.Must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

func payOnConn(t *testing.T, db *sql.DB, dialect sqlbackend.Dialect) payFunc {
	t.Helper()
	conn, err := db.Conn(t.Context())
	servertest.Must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return func(ctx context.Context, lock *locker.Lock, finish func() error) error {
		return sqlbackend.GuardedTx(ctx, conn, dialect, lock, func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, insertPayment)
			return errors.Join(err, finish())
		})
	}
}

func testGuardedTx(t *testing.T, db *sql.DB, guardTable string, pay payFunc) {
	t.Helper()
	ctx := t.Context()
	client, err := locker.New(membackend.NewStore().Locker())
	servertest.Must(t, err)
	defer client.Close()
	acquire := func(key string, opts ...locker.Option) *locker.Lock {
		lock, err := client.Acquire(ctx, key, opts...)
		servertest.Must(t, err)
		return lock
	}
	wantText := func(err error, text string) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("got %v, want an error that contains %q", err, text)
		}
	}
	succeed := func() error { return nil }
	former := acquire("k")
	servertest.Must(t, former.Release(ctx))
	lock := acquire("k")

	wantText(pay(ctx, lock, succeed), "create it with")
	for _, statement := range []string{guardTable, "CREATE TABLE payments (n int)"} {
		_, err := db.ExecContext(ctx, statement)
		servertest.Must(t, err)
	}
	wantText(pay(ctx, nil, succeed), "the lock is nil")
	wantText(pay(ctx, acquire("read", locker.WithShared()), succeed), "readers' tokens have no order")
	wantText(pay(ctx, lock, func() error { return errors.New("declined") }), "declined")
	func() {
		defer func() { _ = recover() }()
		t.Error("the panic became the result", pay(ctx, lock, func() error { panic("bug") }))
	}()
	servertest.Must(t, pay(ctx, lock, succeed))
	servertest.WantStale(t, pay(ctx, former, succeed))
	canceled, cancel := context.WithCancel(ctx)
	defer cancel()
	wantText(pay(canceled, lock, func() error { cancel(); return nil }), "context canceled")

	var payments int
	servertest.Must(t, db.QueryRowContext(ctx, "SELECT count(*) FROM payments").Scan(&payments))
	if payments != 1 {
		t.Errorf("%d payments were committed, want 1", payments)
	}
}
