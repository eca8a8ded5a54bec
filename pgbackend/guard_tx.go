package pgbackend

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
)

// A TxBeginner is a *pgxpool.Pool, a *pgxpool.Conn or a [*pgx.Conn]. Another type works too, but [GuardedTx]
// ends its hung transactions only if they come unwrapped from a pgxpool.
type TxBeginner interface {
	BeginTx(ctx context.Context, opts pgx.TxOptions) (pgx.Tx, error)
}

// GuardedTx begins a transaction, calls [Guard] with the lock's key and token, calls fn, and commits. It
// rolls back if fn returns an error or panics. If a later holder has committed a guarded transaction,
// it returns [locker.ErrStaleToken] without calling fn.
//
// The lock may come from any backend, but must not be shared. Pass the context of the work under that
// lock, and limit its time with [locker.WithMaxHold]. The database needs [GuardTable]. If the context
// ends and fn does not return promptly, GuardedTx closes the connection, which ends the transaction.
// Behind PgBouncer, that does not end a running statement that ignores the context.
//
// The function must not commit, and must return every error of its statements. Its transaction is a
// wrapper, and not a *pgxpool.Tx, so that GuardedTx never closes a connection that the pool has lent again.
//
// Do not nest GuardedTx, but pass the transaction down. An inner call with the same key waits for the
// outer one. On a single connection, it commits the outer one's work.
//
// The guard's row is found by the key alone, without the URL's prefix. So services that share a
// database must use different keys. The row must stay, or the guard accepts stale tokens again.
//
// A commit that returns an error may still take effect. The next holder's GuardedTx waits for its
// outcome, so fn should read whether its work is already done.
//
// The transaction has the default isolation level. For another, begin it yourself and call Guard.
func GuardedTx(ctx context.Context, db TxBeginner, lock *locker.Lock, fn func(context.Context, pgx.Tx) error) error {
	return GuardedTxAll(ctx, db, map[string]*locker.Lock{"": lock}, fn)
}

// GuardedTxAll is like [GuardedTx] for the locks that [locker.Client.DoAll] passes to its work. It presents
// every token before it calls fn, in the order of the keys, so that opposite transfers do not
// deadlock. The map must not be empty.
func GuardedTxAll(ctx context.Context, db TxBeginner, locks map[string]*locker.Lock, fn func(context.Context, pgx.Tx) error) error {
	ordered, err := backend.LocksToGuard(name, locks)
	if err != nil {
		return err
	}
	return pgx.BeginTxFunc(ctx, db, pgx.TxOptions{}, func(tx pgx.Tx) error {
		for _, lock := range ordered {
			if err := Guard(ctx, tx, lock.Key(), lock.Token()); err != nil {
				return err
			}
		}
		if !hasSocket(db, tx) {
			return fn(ctx, tx)
		}
		watched := watch(ctx, tx)
		defer watched.stop() // if fn panics
		err := fn(ctx, watched)
		if aborted := watched.stop(); aborted && (err == nil || errors.Is(err, net.ErrClosed)) {
			return ctx.Err() // the cause
		}
		return err
	})
}

// hasSocket reports whether tx is one of pgx's own. The method Conn of a mock may panic.
func hasSocket(db TxBeginner, tx pgx.Tx) bool {
	switch db.(type) {
	case *pgx.Conn, *pgxpool.Conn:
		return true
	}
	_, pooled := tx.(*pgxpool.Tx)
	return pooled
}

// hungAfter gives a function that heeds its context the time to return that context's error.
const hungAfter = 250 * time.Millisecond

// A watchedTx is aborted if its context ends and stop is not called within hungAfter. pgx itself notices
// the end of a context only during a call.
type watchedTx struct {
	pgx.Tx
	// stop must return before the transaction ends, because a pool then lends the connection to others.
	stop func() (aborted bool)
}

func watch(ctx context.Context, tx pgx.Tx) *watchedTx {
	socket := tx.Conn().PgConn().Conn() // nothing else of a connection may be used concurrently
	running, returned := context.WithCancel(context.Background())
	aborted := make(chan bool, 1)
	stopWatching := context.AfterFunc(ctx, func() {
		hung := pace.Sleep(running, hungAfter)
		if hung {
			_ = socket.Close()
		}
		aborted <- hung
	})
	return &watchedTx{Tx: tx, stop: sync.OnceValue(func() bool {
		returned()
		return !stopWatching() && <-aborted
	})}
}

func (tx *watchedTx) Commit(ctx context.Context) error {
	tx.stop()
	return tx.Tx.Commit(ctx)
}

func (tx *watchedTx) Rollback(ctx context.Context) error {
	tx.stop()
	return tx.Tx.Rollback(ctx)
}
