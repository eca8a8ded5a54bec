package sqlbackend_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"runtime"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	_ "github.com/locker/locker/membackend"
	"github.com/locker/locker/sqlbackend"
)

// instantDriver is its own connector, connection and transaction, and accepts every statement. It has no
// IsValid method, so package sql closes the Conn of a canceled transaction. Its other methods panic.
type instantDriver struct {
	driver.Connector
	driver.Conn
}

func (d instantDriver) Connect(context.Context) (driver.Conn, error) { return d, nil }
func (d instantDriver) Begin() (driver.Tx, error)                    { return d, nil }
func (instantDriver) Commit() error                                  { return nil }
func (instantDriver) Rollback() error                                { return nil }
func (instantDriver) Close() error                                   { return nil }

func (instantDriver) ExecContext(context.Context, string, []driver.NamedValue) (driver.Result, error) {
	return driver.RowsAffected(1), nil
}

func (instantDriver) QueryContext(context.Context, string, []driver.NamedValue) (driver.Rows, error) {
	return zeroRows{}, nil
}

// zeroRows has the number 0 in every row.
type zeroRows struct{}

func (zeroRows) Columns() []string { return []string{"token"} }
func (zeroRows) Close() error      { return nil }

func (zeroRows) Next(row []driver.Value) error {
	row[0] = int64(0)
	return nil
}

// GuardedTx and package sql both close the Conn. It takes many rounds for them to coincide.
func TestCanceledConnIsClosedTwice(t *testing.T) {
	servertest.Long(t)
	client, err := locker.Open(t.Context(), "mem://"+t.Name())
	check(t, err)
	defer client.Close()
	lock, err := client.Acquire(t.Context(), "k")
	check(t, err)
	db := sql.OpenDB(instantDriver{})
	defer db.Close()
	for range 20_000 {
		conn, err := db.Conn(t.Context())
		check(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		err = sqlbackend.GuardedTx(ctx, conn, sqlbackend.Postgres, lock, func(ctx context.Context, tx *sql.Tx) error {
			cancel()
			for { // until package sql has begun to roll back
				if _, err := tx.ExecContext(t.Context(), "SELECT"); err != nil {
					return ctx.Err()
				}
				if runtime.GOMAXPROCS(0) == 1 {
					runtime.Gosched()
				}
			}
		})
		cancel()
		if !errors.Is(err, context.Canceled) {
			t.Fatalf("got %v, want context.Canceled", err)
		}
		if idle := db.Stats().Idle; idle > 0 {
			t.Fatal("the session has returned to the pool")
		}
	}
}
