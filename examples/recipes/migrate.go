package recipes

import (
	"context"
	"time"

	"github.com/pressly/goose/v3"

	"github.com/locker/locker"
)

// Migrate applies the pending migrations on one host at a time. The others wait and then find nothing
// to do. If the lock is lost, the context is canceled and the running migration rolls back.
//
// A commit that ctx cancels can still take effect, and goose offers no way to prevent that cancellation.
// Migrate then keeps the lock for five more seconds, so that the next host does not repeat the migration.
// Give ctx a deadline, or a frozen database keeps the lock held. It must cover the wait of ten minutes and
// the migrations.
//
// MySQL and MariaDB commit DDL at once, so nothing rolls back there. Give each migration one statement
// that is safe to repeat, such as CREATE TABLE IF NOT EXISTS.
//
// Keep the locks outside the database that the migrations change, or a migration can drop their table.
// No job record is needed, because goose records its own progress.
func Migrate(ctx context.Context, client *locker.Client, provider *goose.Provider) error {
	return client.Do(ctx, "migrations", func(ctx context.Context, _ *locker.Lock) error {
		_, err := provider.Up(ctx)
		if err != nil && ctx.Err() != nil {
			<-time.NewTimer(5 * time.Second).C // keeps the lock while a canceled commit ends
		}
		return err
	}, locker.WithWait(10*time.Minute), locker.WithTTL(30*time.Second), locker.WithMargin(5*time.Second))
}
