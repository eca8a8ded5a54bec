package sqlbackend

import (
	"cmp"
	"context"
	"database/sql"
	"errors"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// A TxBeginner is a [*sql.DB] or a [*sql.Conn].
type TxBeginner interface {
	BeginTx(ctx context.Context, opts *sql.TxOptions) (*sql.Tx, error)
}

// GuardedTx begins a transaction, calls [Guard] with the lock's key and token, calls fn, and commits. It
// rolls back if fn returns an error or panics. If a later holder has committed a guarded transaction,
// it returns [locker.ErrStaleToken] without calling fn.
//
// The lock may come from any backend, but must not be shared. Pass the context of the work under that
// lock, and limit its time with [locker.WithMaxHold]. The database needs [PostgresGuardTable] or
// [MySQLGuardTable].
//
// On a frozen database, no context ends a call of lib/pq, and MySQL's driver needs a readTimeout to end a
// commit or a rollback.
//
// A commit that returns an error may still take effect. The next holder's GuardedTx waits for its
// outcome, so fn should read whether its work is already done.
//
// The transaction has the default isolation level. For another, begin it yourself and call Guard.
func GuardedTx(ctx context.Context, db TxBeginner, dialect Dialect, lock *locker.Lock, fn func(context.Context, *sql.Tx) error) error {
	if err := backend.CheckGuardedLock(string(dialect), lock); err != nil {
		return err
	}
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // does nothing after a commit
	if err := Guard(ctx, tx, dialect, lock.Key(), lock.Token()); err != nil {
		return err
	}
	if err := fn(ctx, tx); err != nil {
		return err
	}
	err = tx.Commit()
	if errors.Is(err, sql.ErrTxDone) { // package sql rolls back when ctx ends
		return cmp.Or(ctx.Err(), err)
	}
	return err
}
