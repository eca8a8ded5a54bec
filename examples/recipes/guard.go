package recipes

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/locker/locker"
	"github.com/locker/locker/pgbackend"
)

// Guarded runs update in a transaction that the database rejects if a later holder of the lock has
// written. Call it in the work of Do or Lead. It needs the table [pgbackend.GuardTable].
//
// Here ctx may cancel the commit, because the next holder's guard waits for the transaction to end.
func Guarded(ctx context.Context, pool *pgxpool.Pool, lock *locker.Lock, update func(context.Context, pgx.Tx) error) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		if err := pgbackend.Guard(ctx, tx, lock.Key(), lock.Token()); err != nil {
			return err
		}
		return update(ctx, tx)
	})
}
