package sqlbackend_test

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"time"

	"github.com/locker/locker"
	_ "github.com/locker/locker/membackend"
	"github.com/locker/locker/sqlbackend"
)

func ExampleGuardedTx() {
	ctx := context.Background()
	db, err := sql.Open("pgx", databaseURL)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if _, err := db.ExecContext(ctx, sqlbackend.PostgresGuardTable+"; CREATE TABLE IF NOT EXISTS orders (id int, paid bool)"); err != nil {
		log.Fatal(err)
	}
	client, err := locker.Open(ctx, "mem://orders") // in production, the URL of your lock server
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())

	update := func(ctx context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, "UPDATE orders SET paid = true WHERE id = 42")
		return err
	}
	err = client.Do(ctx, "order/42", func(ctx context.Context, lock *locker.Lock) error {
		return sqlbackend.GuardedTx(ctx, db, sqlbackend.Postgres, lock, update)
	}, locker.WithMaxHold(20*time.Second))
	fmt.Println("error:", err)
	// Output: error: <nil>
}
