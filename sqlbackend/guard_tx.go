package sqlbackend

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"sync"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// A TxBeginner is a [*sql.DB] or a [*sql.Conn]. A wrapper of a Conn must embed it.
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
// The function must not commit, and must return every error of its statements. On MySQL and MariaDB it
// must also run no DDL, such as TRUNCATE. There DDL commits and a deadlock rolls back, and after either
// the function's statements run unguarded.
//
// Do not nest GuardedTx, but pass the transaction down. An inner call with the same key waits for the
// outer one. On a single connection, it commits the outer one's work.
//
// The guard's row is found by the key alone, without the URL's prefix. So services that share a
// database must use different keys. The row must stay, or the guard accepts stale tokens again. Every
// writer must find the same table, whatever its search_path or default database.
//
// If the context ends before the commit, a call on a [*sql.Conn] waits for the rollback. The Conn may
// then be closed, as after an interrupted statement. Its session then ends, and does not return to the pool.
//
// On a frozen database, no context ends a call of lib/pq, and MySQL's driver needs a readTimeout to end a
// commit or a rollback.
//
// A commit that returns an error may still take effect. The next holder's GuardedTx waits for its
// outcome, so fn should read whether its work is already done.
//
// The transaction has the default isolation level. For another, begin it yourself and call Guard.
func GuardedTx(ctx context.Context, db TxBeginner, dialect Dialect, lock *locker.Lock, fn func(context.Context, *sql.Tx) error) error {
	return GuardedTxAll(ctx, db, dialect, map[string]*locker.Lock{"": lock}, fn)
}

// GuardedTxAll is like [GuardedTx] for the locks that [locker.Client.DoAll] passes to its work. It presents
// every token before it calls fn, in the order of the keys, so that opposite transfers do not
// deadlock. The map must not be empty. To retry a transfer whose commit has failed, let its transaction
// record an ID, and check for that first.
func GuardedTxAll(ctx context.Context, db TxBeginner, dialect Dialect, locks map[string]*locker.Lock, fn func(context.Context, *sql.Tx) error) error {
	ordered, err := backend.LocksToGuard(string(dialect), locks)
	if err != nil {
		return err
	}
	tx, end, err := begin(ctx, db, dialect)
	if err != nil {
		return err
	}
	committed := false
	defer func() { end(committed) }()
	for _, lock := range ordered {
		if err := Guard(ctx, tx, dialect, lock.Key(), lock.Token()); err != nil {
			return err
		}
	}
	if err := fn(ctx, tx); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	err = tx.Commit()
	committed = err == nil
	if errors.Is(err, sql.ErrTxDone) { // it is rolled back when ctx ends
		return cmp.Or(ctx.Err(), err)
	}
	return err
}

// singleConn is a [*sql.Conn], or a type that embeds one.
type singleConn interface {
	TxBeginner
	Raw(func(driverConn any) error) error
}

// discard closes a Conn on which package sql is rolling back, and waits for that rollback. Close would
// return the session to the pool, with settings that the caller can no longer reset.
func discard(conn singleConn) {
	// Package sql may close the Conn too, after its rollback. If that happens just as Raw begins, Raw
	// dereferences a nil pointer (see sql.Conn.grabConn). The session is then already discarded.
	defer func() { _ = recover() }()
	_ = conn.Raw(func(any) error { return driver.ErrBadConn })
}

// begin begins a transaction that is rolled back when ctx ends. The caller must call end, which rolls
// back unless it has committed. Nothing can commit the transaction after that.
//
// Package sql rolls back in the background, and Tx.Rollback does not wait for that. On a single
// connection, the next transaction could overtake that rollback, and commit the failed work.
func begin(ctx context.Context, db TxBeginner, dialect Dialect) (tx *sql.Tx, end func(committed bool), err error) {
	conn, single := db.(singleConn)
	if single && dialect == MySQL && ctx.Err() == nil {
		return beginOnMySQLConn(ctx, conn)
	}
	tx, err = db.BeginTx(ctx, nil)
	return tx, func(committed bool) {
		inBackground := !committed && errors.Is(tx.Rollback(), sql.ErrTxDone) && ctx.Err() != nil
		if single && inBackground {
			discard(conn)
		}
	}, err
}

// beginOnMySQLConn keeps the connection usable if ctx ends once the transaction has begun. It hides that
// from package sql, and rolls back by itself.
func beginOnMySQLConn(ctx context.Context, conn singleConn) (tx *sql.Tx, end func(committed bool), err error) {
	beginning, abort := context.WithCancel(context.WithoutCancel(ctx))
	stopAbort := context.AfterFunc(ctx, abort)
	tx, err = conn.BeginTx(beginning, nil)
	if aborted := !stopAbort(); aborted && err == nil { // package sql is rolling back after all
		discard(conn)
		return nil, nil, ctx.Err()
	}
	if err != nil {
		return nil, nil, cmp.Or(ctx.Err(), err)
	}
	rollback := sync.OnceFunc(func() { _ = tx.Rollback() }) // a second caller waits for the first
	stop := context.AfterFunc(ctx, rollback)
	return tx, func(bool) {
		stop()
		rollback() // does nothing after a commit
	}, nil
}
