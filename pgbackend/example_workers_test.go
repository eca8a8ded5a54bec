package pgbackend_test

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/locker/locker"
	"github.com/locker/locker/pgbackend"
)

// Guard runs one holder's transactions one at a time. To write in parallel, commit the token once,
// and let each worker read it FOR SHARE. The next holder's Guard then waits for those transactions.
func ExampleGuard_workers() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer pool.Close()
	if _, err := pool.Exec(ctx, pgbackend.GuardTable+"; CREATE TABLE IF NOT EXISTS pages (page int)"); err != nil {
		fmt.Println(err)
		return
	}

	const key = "import"
	record := func(token uint64) error { // pass lock.Token()
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error { return pgbackend.Guard(ctx, tx, key, token) })
	}
	write := func(token uint64, page int) error {
		return pgx.BeginTxFunc(ctx, pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
			var newest uint64
			if err := tx.QueryRow(ctx, "SELECT token FROM locker_guards WHERE key = $1 FOR SHARE", key).Scan(&newest); err != nil {
				return err
			}
			if newest != token {
				return locker.ErrStaleToken
			}
			_, err := tx.Exec(ctx, "INSERT INTO pages VALUES ($1)", page)
			return err
		})
	}

	const first, next = 1000, 1001 // the tokens of two successive holders
	fmt.Println(record(first))
	errs := make([]error, 4)
	var workers sync.WaitGroup
	for page := range errs {
		workers.Go(func() { errs[page] = write(first, page) })
	}
	workers.Wait()
	fmt.Println(errors.Join(errs...))

	fmt.Println(record(next))
	fmt.Println(errors.Is(write(first, 4), locker.ErrStaleToken))
	// Output:
	// <nil>
	// <nil>
	// <nil>
	// true
}
