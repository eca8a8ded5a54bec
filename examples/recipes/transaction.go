package recipes

import (
	"context"
	"database/sql"
	"time"

	"github.com/locker/locker"
)

// Transact runs update in a transaction that begins and commits under the lock. If the transaction
// were around the lock, the next holder could read the rows before this one has committed.
//
// The same would happen if ctx could cancel the commit: pgx would return at once, and Do would
// release the lock while the server is still committing. A commit can still come late if it outlasts
// the lock, its connection or its timeout. Only a guard covers that; see [Guarded].
//
// MySQL's driver cannot abort a commit, so give it a readTimeout.
func Transact(ctx context.Context, client *locker.Client, db *sql.DB, key string, update func(context.Context, *sql.Tx) error) error {
	return client.Do(ctx, key, func(ctx context.Context, _ *locker.Lock) error {
		ctx, cancel := context.WithTimeout(ctx, 20*time.Second) // more than your slowest update
		defer cancel()
		txCtx, abort := context.WithCancel(context.WithoutCancel(ctx))
		defer abort()
		detach := context.AfterFunc(ctx, abort) // rolls back if the lock is lost
		tx, err := db.BeginTx(txCtx, nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		if err := update(ctx, tx); err != nil {
			return err
		}
		if ctx.Err() != nil || !detach() {
			return ctx.Err()
		}
		timer := time.AfterFunc(20*time.Second, abort) // now only this can abort the commit
		defer timer.Stop()
		return tx.Commit()
	})
}
