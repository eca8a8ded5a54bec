package recipes_test

import (
	"context"
	"database/sql"
	"os"

	"github.com/locker/locker"
)

// These forms of the recipes look right, and TestInterruptions must find their faults. Do not copy them.

func transactWithCancelableCommit(ctx context.Context, client *locker.Client, db *sql.DB, key string, update sqlUpdate) error {
	return client.Do(ctx, key, func(ctx context.Context, _ *locker.Lock) error {
		tx, err := db.BeginTx(ctx, nil)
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

func exportAndAlwaysRemove(ctx context.Context, client *locker.Client, key string, fileName fileNamer, upload, publish work) error {
	return client.Do(ctx, key, func(ctx context.Context, lock *locker.Lock) error {
		if err := upload(ctx, lock); err != nil {
			return err
		}
		return publish(ctx, lock)
	}, locker.WithCompensation(func(_ context.Context, lost *locker.LostError) error {
		return os.RemoveAll(fileName(lost.Key, lost.Token))
	}))
}

func campaignOnce(ctx context.Context, client *locker.Client, key string, lead work) error {
	return client.Lead(ctx, key, lead)
}

func shutDownWithoutLimit(client *locker.Client, program func() error) error {
	defer client.Shutdown(context.Background())
	return program()
}
