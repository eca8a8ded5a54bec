package pgbackend_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib" // registers "pgx" for database/sql

	"github.com/locker/locker"
	"github.com/locker/locker/pgbackend"
)

// New takes a pgx configuration. With only a URL, locker.Open is shorter.
func ExampleNew() {
	ctx := context.Background()
	config, err := pgx.ParseConfig(exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}

	backend, err := pgbackend.New(ctx, config, pgbackend.Options{Prefix: "myapp:"})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer backend.Close()
	client, err := locker.New(backend)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Shutdown(context.Background())

	err = client.Do(ctx, "invoice/42", func(ctx context.Context, lock *locker.Lock) error {
		fmt.Println("holding", lock.Key())
		return ctx.Err()
	})
	fmt.Println("error:", err)
	// Output:
	// holding invoice/42
	// error: <nil>
}

// NewFromPool connects the way the pool does, including its rotating credentials.
func ExampleNewFromPool() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer pool.Close()

	backend, err := pgbackend.NewFromPool(ctx, pool, pgbackend.Options{MaxConns: 5})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer backend.Close()
	fmt.Println(backend.Capabilities().Backend)
	// Output: postgres
}

// A hook supplies the current password for each new connection.
func ExampleConnectHookFunc() {
	config, err := pgx.ParseConfig(exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}
	fetchPassword := func(ctx context.Context) (string, error) { return config.Password, ctx.Err() }

	backend, err := pgbackend.New(context.Background(), config, pgbackend.Options{
		BeforeConnect: pgbackend.ConnectHookFunc(func(ctx context.Context, c *pgx.ConnConfig) (err error) {
			c.Password, err = fetchPassword(ctx)
			return err
		}),
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(backend.Close())
	// Output: <nil>
}

// Work that fits in one transaction needs no lease.
func ExampleLockTx() {
	ctx := context.Background()
	conn, err := pgx.Connect(ctx, exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer conn.Close(ctx)

	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if err := pgbackend.LockTx(ctx, tx, "migrations"); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, "CREATE TABLE IF NOT EXISTS accounts (id int PRIMARY KEY, balance int)")
		return err
	})
	fmt.Println(err)
	// Output: <nil>
}

func ExampleLockSQLTx() {
	ctx := context.Background()
	db, err := sql.Open("pgx", exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer db.Close()
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = tx.Rollback() }()

	err = pgbackend.LockSQLTx(ctx, tx, "migrations")
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(tx.Commit()) // releases the lock
	// Output: <nil>
}

// The database rejects a writer that lost its lock without noticing. At the default isolation level,
// GuardedTx is shorter.
func ExampleGuard() {
	ctx := context.Background()
	conn, err := pgx.Connect(ctx, exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer conn.Close(ctx)
	if _, err := conn.Exec(ctx, pgbackend.GuardTable+"; CREATE TABLE IF NOT EXISTS balances (id int PRIMARY KEY, cents int)"); err != nil {
		fmt.Println(err)
		return
	}

	write := func(token uint64, cents int) error { // pass lock.Token()
		return pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{IsoLevel: pgx.Serializable}, func(tx pgx.Tx) error {
			if err := pgbackend.Guard(ctx, tx, "balance/42", token); err != nil {
				return err
			}
			_, err := tx.Exec(ctx, "INSERT INTO balances VALUES (42, $1) ON CONFLICT (id) DO UPDATE SET cents = excluded.cents", cents)
			return err
		})
	}
	const slow, fast = 1000, 1001 // the tokens of two successive holders
	fmt.Println(write(slow, 90))
	fmt.Println(write(fast, 75))
	fmt.Println(errors.Is(write(slow, 80), locker.ErrStaleToken))

	var cents int
	err = conn.QueryRow(ctx, "SELECT cents FROM balances WHERE id = 42").Scan(&cents)
	fmt.Println(cents, err)
	// Output:
	// <nil>
	// <nil>
	// true
	// 75 <nil>
}

func ExampleGuardSQL() {
	ctx := context.Background()
	db, err := sql.Open("pgx", exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer db.Close()
	_, err = db.ExecContext(ctx, pgbackend.GuardTable)
	if err != nil {
		fmt.Println(err)
		return
	}
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = tx.Rollback() }()

	fmt.Println(pgbackend.GuardSQL(ctx, tx, "order/7", 1001)) // pass lock.Token()
	fmt.Println(errors.Is(pgbackend.GuardSQL(ctx, tx, "order/7", 1000), locker.ErrStaleToken))
	// Output:
	// <nil>
	// true
}

// Set application_name to see which program holds a lock.
func ExampleBackend_InspectSession() {
	ctx := context.Background()
	l, err := locker.OpenLocker(ctx, exampleURL+"&prefix=inspected:&application_name=reports", locker.Config{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer l.Close()
	client, err := locker.New(l)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Shutdown(context.Background())
	lock, err := client.Acquire(ctx, "report")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = lock.Release(ctx) }()

	session, held, err := l.(*pgbackend.Backend).InspectSession(ctx, lock.Key())
	fmt.Println(session.Label, held, err)
	// Output: locker hold 15000ms reports true <nil>
}

// An administrator finds a lock in pg_locks by its ID.
func ExampleLockID() {
	id := uint64(pgbackend.LockID(pgbackend.DefaultPrefix, "invoice/42"))
	fmt.Printf("SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1 AND classid = %d AND objid = %d\n", id>>32, uint32(id))
	// Output: SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1 AND classid = 4174540162 AND objid = 1497258052
}
