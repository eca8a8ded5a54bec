package pgbackend

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// A TxBeginner is a *pgxpool.Pool, a *pgxpool.Conn or a [*pgx.Conn].
type TxBeginner interface {
	BeginTx(ctx context.Context, opts pgx.TxOptions) (pgx.Tx, error)
}

// GuardedTx begins a transaction, calls [Guard] with the lock's key and token, calls fn, and commits. It
// rolls back if fn returns an error or panics. If a later holder has committed a guarded transaction,
// it returns [locker.ErrStaleToken] without calling fn.
//
// The lock may come from any backend, but must not be shared. Pass the context of the work under that
// lock, and limit its time with [locker.WithMaxHold]. The database needs [GuardTable].
//
// A commit that returns an error may still take effect. The next holder's GuardedTx waits for its
// outcome, so fn should read whether its work is already done.
//
// The transaction has the default isolation level. For another, begin it yourself and call Guard.
func GuardedTx(ctx context.Context, db TxBeginner, lock *locker.Lock, fn func(context.Context, pgx.Tx) error) error {
	if err := backend.CheckGuardedLock(name, lock); err != nil {
		return err
	}
	return pgx.BeginTxFunc(ctx, db, pgx.TxOptions{}, func(tx pgx.Tx) error {
		if err := Guard(ctx, tx, lock.Key(), lock.Token()); err != nil {
			return err
		}
		return fn(ctx, tx)
	})
}
