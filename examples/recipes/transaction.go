package recipes

import (
	"context"
	"database/sql"

	"github.com/locker/locker"
)

// Transact runs update in a transaction that begins and commits under the lock. If the transaction
// were around the lock, the next holder could read the rows before this one has committed.
func Transact(ctx context.Context, client *locker.Client, db *sql.DB, key string, update func(context.Context, *sql.Tx) error) error {
	return client.Do(ctx, key, func(ctx context.Context, _ *locker.Lock) error {
		tx, err := db.BeginTx(ctx, nil) // rolls back if the lock is lost
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		if err := update(ctx, tx); err != nil {
			return err
		}
		return tx.Commit()
	})
}
