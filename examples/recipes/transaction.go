package recipes

import (
	"context"
	"database/sql"
	"time"

	"github.com/locker/locker"
)

// Transact runs update in a transaction that begins and commits under the lock. It is for a database that
// cannot have a guard table. Otherwise use [Update], which is shorter and safer.
//
// Cancellation must roll back the update, but not interrupt the commit: pgx would return at once, and Do
// would release the lock while the server is still committing. A commit can still come after the next
// holder has read, if it outlasts the lock, its connection or its timeout.
//
// The timers cannot end a call of lib/pq on a frozen database. Nor can they end a commit or a rollback of
// MySQL's driver, so give that a readTimeout.
func Transact(ctx context.Context, client *locker.Client, db *sql.DB, key string, update func(context.Context, *sql.Tx) error) error {
	return client.Do(ctx, key, func(ctx context.Context, _ *locker.Lock) error {
		ctx, cancel := context.WithTimeout(ctx, 20*time.Second) // more than your slowest update
		defer cancel()
		txCtx, abort := context.WithCancel(context.WithoutCancel(ctx))
		defer abort()
		stopAbort := context.AfterFunc(ctx, abort) // rolls back if the lock is lost
		tx, err := db.BeginTx(txCtx, nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		if err := update(ctx, tx); err != nil {
			return err
		}
		if ctx.Err() != nil || !stopAbort() {
			return ctx.Err()
		}
		timer := time.AfterFunc(20*time.Second, abort) // now only this can abort the commit
		defer timer.Stop()
		return tx.Commit()
	})
}
