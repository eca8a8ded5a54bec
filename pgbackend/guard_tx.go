package pgbackend

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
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
// lock, and limit its time with [locker.WithMaxHold]. The database needs [GuardTable]. If the context
// ends and fn does not return, GuardedTx closes the connection, which ends the transaction.
//
// The function must not commit, and must return every error of its statements.
//
// Do not nest GuardedTx: the inner call waits for the outer one. Pass the transaction down instead.
//
// The guard's row is found by the key alone, without the URL's prefix. So services that share a
// database must use different keys.
//
// A commit that returns an error may still take effect. The next holder's GuardedTx waits for its
// outcome, so fn should read whether its work is already done.
//
// The transaction has the default isolation level. For another, begin it yourself and call Guard.
func GuardedTx(ctx context.Context, db TxBeginner, lock *locker.Lock, fn func(context.Context, pgx.Tx) error) error {
	return GuardedTxAll(ctx, db, map[string]*locker.Lock{"": lock}, fn)
}

// GuardedTxAll is like [GuardedTx] for the locks that [locker.Client.DoAll] passes to its work. It presents
// every token before it calls fn, in the order of the keys, so that two calls cannot deadlock in their
// guards. The map must not be empty.
func GuardedTxAll(ctx context.Context, db TxBeginner, locks map[string]*locker.Lock, fn func(context.Context, pgx.Tx) error) error {
	ordered, err := backend.LocksToGuard(name, locks)
	if err != nil {
		return err
	}
	return pgx.BeginTxFunc(ctx, db, pgx.TxOptions{}, func(tx pgx.Tx) (err error) {
		for _, lock := range ordered {
			if err := Guard(ctx, tx, lock.Key(), lock.Token()); err != nil {
				return err
			}
		}
		stop := abortIfHung(ctx, tx)
		defer func() {
			if aborted := stop(); aborted && (err == nil || errors.Is(err, net.ErrClosed)) {
				err = ctx.Err() // the cause
			}
		}()
		return fn(ctx, tx)
	})
}

// hungAfter gives a function that heeds its context the time to return that context's error.
const hungAfter = 250 * time.Millisecond

// abortIfHung closes the transaction's connection if ctx ends and stop is not called soon. pgx notices
// the end of a context only during a call, and of its connection only the socket may be used concurrently.
func abortIfHung(ctx context.Context, tx pgx.Tx) (stop func() (aborted bool)) {
	running, returned := context.WithCancel(context.Background())
	aborted := make(chan bool, 1)
	stopWatching := context.AfterFunc(ctx, func() {
		hung := pace.Sleep(running, hungAfter)
		if hung && tx.Conn() != nil && tx.Conn().PgConn() != nil { // a mock has none
			_ = tx.Conn().PgConn().Conn().Close()
		}
		aborted <- hung
	})
	return func() bool {
		returned()
		if stopWatching() {
			return false
		}
		return <-aborted // waits, or the pool could lend the connection before it is closed
	}
}
