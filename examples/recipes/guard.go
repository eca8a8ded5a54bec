package recipes

import (
	"context"
	"database/sql"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/locker/locker"
	"github.com/locker/locker/pgbackend"
	"github.com/locker/locker/sqlbackend"
)

// Update runs update in a transaction under the lock. The database rejects it if a later holder has
// written. It needs the table [sqlbackend.PostgresGuardTable].
func Update(ctx context.Context, client *locker.Client, db *sql.DB, key string, update func(context.Context, *sql.Tx) error) error {
	return client.Do(ctx, key, func(ctx context.Context, lock *locker.Lock) error {
		return sqlbackend.GuardedTx(ctx, db, sqlbackend.Postgres, lock, update)
	}, locker.WithMaxHold(20*time.Second))
}

// Guarded is one guarded transaction on pgx. Call it in the work of Do or Lead. It has a time limit of
// its own, because a leader has no maximum hold. It needs the table [pgbackend.GuardTable].
func Guarded(ctx context.Context, pool *pgxpool.Pool, lock *locker.Lock, update func(context.Context, pgx.Tx) error) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	return pgbackend.GuardedTx(ctx, pool, lock, update)
}
