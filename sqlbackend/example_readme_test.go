package sqlbackend_test

import (
	"context"
	"database/sql"
	"fmt"
	"log"

	"github.com/locker/locker"
	"github.com/locker/locker/sqlbackend"
)

// The locks borrow connections from the application's pool, and leave it open. If the application can
// keep the whole pool busy for seconds, use a second one, as in the example of New.
func Example_existingPool() {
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
	client, err := locker.New(backend)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(client.Do(ctx, "invoice/42", func(_ context.Context, lock *locker.Lock) error {
		fmt.Println("holding", lock.Key())
		return nil
	}))
	fmt.Println(client.Shutdown(ctx), backend.Close(), db.PingContext(ctx))
	// Output:
	// holding invoice/42
	// <nil>
	// <nil> <nil> <nil>
}
