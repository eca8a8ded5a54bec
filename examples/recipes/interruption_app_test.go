package recipes_test

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/examples/recipes"
)

// The application pays an order unless it has been paid. Only the lock keeps it from paying twice.
const (
	paymentsTable = "CREATE TABLE payments (key text, payer text)"
	selectPaid    = "SELECT EXISTS (SELECT FROM payments WHERE key = $1)"
	insertPayment = "INSERT INTO payments VALUES ($1, $2)"
)

type (
	// A program is what a host runs to pay its order.
	program   func(context.Context, *host) error
	work      = func(context.Context, *locker.Lock) error
	sqlUpdate = func(context.Context, *sql.Tx) error
	fileNamer = func(key string, token uint64) string
)

func payInTransaction(transact func(context.Context, *locker.Client, *sql.DB, string, sqlUpdate) error) program {
	return func(ctx context.Context, h *host) error {
		return transact(ctx, h.client, h.db, h.key, func(ctx context.Context, tx *sql.Tx) error {
			var paid bool
			if err := tx.QueryRowContext(ctx, selectPaid, h.key).Scan(&paid); err != nil || paid {
				return err
			}
			if _, err := tx.ExecContext(ctx, insertPayment, h.key, h.name); err != nil {
				return err
			}
			return h.reach(ctx, working)
		})
	}
}

// pay is the work of all programs that use the guard.
func (h *host) pay(ctx context.Context, lock *locker.Lock) error {
	return recipes.Guarded(ctx, h.pool, lock, func(ctx context.Context, tx pgx.Tx) error {
		var paid bool
		if err := tx.QueryRow(ctx, selectPaid, h.key).Scan(&paid); err != nil || paid {
			return err
		}
		if _, err := tx.Exec(ctx, insertPayment, h.key, h.name); err != nil {
			return err
		}
		return h.reach(ctx, working)
	})
}

func payUnderGuard(ctx context.Context, h *host) error {
	return h.client.Do(ctx, h.key, h.pay)
}

// publishReceipt uploads a receipt, to which the host's payment then refers.
func publishReceipt(export func(context.Context, *locker.Client, string, fileNamer, work, work) error) program {
	return func(ctx context.Context, h *host) error {
		fileName := func(key string, token uint64) string { return filepath.Join(h.dir, fmt.Sprint(key, "-", token)) }
		upload := func(ctx context.Context, lock *locker.Lock) error {
			if err := os.WriteFile(fileName(lock.Key(), lock.Token()), []byte("receipt"), 0o600); err != nil {
				return err
			}
			if err := h.reach(ctx, uploaded); err != nil {
				return err
			}
			return ctx.Err()
		}
		return export(ctx, h.client, h.key, fileName, upload, h.pay)
	}
}

// payAsLeader pays in each term, and returns the database's errors. The host's service is stopped
// once a term that began after the interruption has done its work.
func payAsLeader(campaign func(context.Context, *locker.Client, string, work) error) program {
	return func(ctx context.Context, h *host) error {
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		return campaign(ctx, h.client, h.key, func(ctx context.Context, lock *locker.Lock) error {
			err := h.pay(ctx, lock)
			if err != nil {
				h.markFailed()
				return err
			}
			if ctx.Err() == nil {
				h.markRecovered()
				stop()
			}
			return ctx.Err()
		})
	}
}

// payAndShutDown has a common bug: it releases its lock only after a success.
func payAndShutDown(shutDownAfter func(*locker.Client, func() error) error) program {
	return func(ctx context.Context, h *host) error {
		return shutDownAfter(h.client, func() error {
			lock, err := h.client.Acquire(ctx, h.key)
			if err != nil {
				return err
			}
			h.acquired = lock
			ctx, cancel := lock.Bind(ctx)
			defer cancel()
			if err := h.pay(ctx, lock); err != nil {
				h.markFailed()
				return err
			}
			return lock.Release(ctx)
		})
	}
}
