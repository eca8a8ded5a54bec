package sqlbackend_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker"
	"github.com/locker/locker/sqlbackend"
)

func ExampleNew() {
	ctx := context.Background()
	db, err := sql.Open("pgx", databaseURL) // a second pool, which the application cannot fill
	if err != nil {
		log.Fatal(err)
	}
	db.SetMaxOpenConns(4)
	db.SetMaxIdleConns(4)

	backend, err := sqlbackend.New(ctx, db, sqlbackend.Postgres, sqlbackend.Options{OwnsDB: true})
	if err != nil {
		log.Fatal(err)
	}
	defer backend.Close()
	client, err := locker.New(backend)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())

	err = client.Do(ctx, "invoice/42", func(_ context.Context, lock *locker.Lock) error {
		fmt.Println("holding", lock.Key())
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: holding invoice/42
}

// The locks leave half of a pgxpool.Pool to the application only if they are told its size.
func ExampleNew_pgxpool() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, databaseURL)
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()

	db := stdlib.OpenDBFromPool(pool)
	defer db.Close()
	db.SetMaxOpenConns(int(pool.Config().MaxConns))
	backend, err := sqlbackend.New(ctx, db, sqlbackend.Postgres, sqlbackend.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer backend.Close()
	fmt.Println(backend.Capabilities().Backend)
	// Output: postgres+table
}

// Guard is for a transaction that GuardedTx cannot begin, such as one with another isolation level.
func ExampleGuard() {
	ctx := context.Background()
	db, err := sql.Open("pgx", databaseURL)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if _, err := db.ExecContext(ctx, sqlbackend.PostgresGuardTable); err != nil {
		log.Fatal(err)
	}

	write := func(token uint64) error { // pass lock.Token()
		tx, err := db.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelSerializable})
		if err != nil {
			return err
		}
		if err := sqlbackend.Guard(ctx, tx, sqlbackend.Postgres, "invoice/42", token); err != nil {
			return errors.Join(err, tx.Rollback())
		}
		// The protected writes go here.
		return tx.Commit()
	}
	fmt.Println(write(8))
	fmt.Println(errors.Is(write(7), locker.ErrStaleToken))
	// Output:
	// <nil>
	// true
}

func ExampleInTx() {
	ctx := context.Background()
	db, err := sql.Open("pgx", databaseURL)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	backend, err := sqlbackend.New(ctx, db, sqlbackend.Postgres, sqlbackend.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer backend.Close()
	rec, err := backend.ClaimRecord(ctx, "import", 7) // pass lock.Token()
	if err != nil {
		log.Fatal(err)
	}

	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		log.Fatal(err)
	}
	// The imported rows go here. They commit together with the progress.
	rec.Value, rec.Seq = []byte("row 1000"), rec.Seq+1
	if err := backend.WriteRecordTx(ctx, sqlbackend.InTx(tx), rec); err != nil {
		log.Fatal(errors.Join(err, tx.Rollback()))
	}
	if err := tx.Commit(); err != nil {
		log.Fatal(err)
	}
	rec, err = backend.ReadRecord(ctx, "import")
	fmt.Println(string(rec.Value), err)
	// Output: row 1000 <nil>
}

func ExampleSchema() {
	schema, err := sqlbackend.Schema(sqlbackend.Postgres, "jobs.locks")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(schema)
	// Output:
	// CREATE TABLE IF NOT EXISTS "jobs"."locks" (
	//   lock_key   bytea PRIMARY KEY,
	//   version    text NOT NULL,
	//   request_id text NOT NULL,
	//   holder     bytea NOT NULL,
	//   token      bigint NOT NULL,
	//   ttl_ns     bigint NOT NULL,
	//   written_us bigint NOT NULL
	// )
}
