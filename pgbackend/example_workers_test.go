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
//
// The workers must use the lock's context. If they went on after a loss, their overlapping transactions
// could keep the next holder waiting for good.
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

	client, err := locker.Open(ctx, exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Shutdown(context.Background())

	write := func(ctx context.Context, lock *locker.Lock, page int) error {
		return pgx.BeginTxFunc(ctx, pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
			var newest uint64
			if err := tx.QueryRow(ctx, "SELECT token FROM locker_guards WHERE key = $1 FOR SHARE", lock.Key()).Scan(&newest); err != nil {
				return err
			}
			if newest != lock.Token() {
				return locker.ErrStaleToken
			}
			_, err := tx.Exec(ctx, "INSERT INTO pages VALUES ($1)", page)
			return err
		})
	}

	err = client.Do(ctx, "import", func(ctx context.Context, lock *locker.Lock) error {
		onlyRecord := func(context.Context, pgx.Tx) error { return nil }
		if err := pgbackend.GuardedTx(ctx, pool, lock, onlyRecord); err != nil {
			return err
		}
		errs := make([]error, 4)
		var workers sync.WaitGroup
		for page := range errs {
			workers.Go(func() { errs[page] = write(ctx, lock, page) })
		}
		workers.Wait()
		return errors.Join(errs...)
	})
	fmt.Println("error:", err)
	// Output: error: <nil>
}
