package pgbackend

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/wire"
)

// LockTx locks a key until the caller's transaction ends. The lock has no TTL and no token. It
// excludes the same key of a [Backend] with DefaultPrefix, and works behind a transaction pooler.
// With another prefix, call [Backend.LockTx].
//
// LockTx does not queue, so a constant stream of such transactions can starve a waiting Client.
//
// LockTx waits until ctx ends, at which point pgx closes the connection. A waiting call blocks
// CREATE INDEX CONCURRENTLY, so do not run that under a lock that others take with LockTx.
//
// The transaction must be READ COMMITTED, the server's default, to see the previous holder's
// writes. Set idle_in_transaction_session_timeout so that a frozen client cannot keep the lock.
//
// On a standby, whose locks would not exclude the primary's, the error matches [locker.ErrUnavailable].
func LockTx(ctx context.Context, tx pgx.Tx, key string) error {
	return lockTx(ctx, InTx(tx), DefaultPrefix, key)
}

// LockSQLTx is [LockTx] for database/sql.
func LockSQLTx(ctx context.Context, tx *sql.Tx, key string) error {
	return lockTx(ctx, sqlExec(tx), DefaultPrefix, key)
}

// LockTx is the function [LockTx] with this Backend's prefix.
func (b *Backend) LockTx(ctx context.Context, tx pgx.Tx, key string) error {
	return lockTx(ctx, InTx(tx), b.opts.Prefix, key)
}

// LockSQLTx is the function [LockSQLTx] with this Backend's prefix.
func (b *Backend) LockSQLTx(ctx context.Context, tx *sql.Tx, key string) error {
	return lockTx(ctx, sqlExec(tx), b.opts.Prefix, key)
}

func lockTx(ctx context.Context, exec locker.Tx, prefix, key string) error {
	if err := (locker.Request{Key: key, ID: "tx", TTL: locker.MinTTL}).Validate(); err != nil {
		return wrap("acquire", key, err)
	}
	rows, err := exec(ctx, query.LockTx, LockID(prefix, key))
	switch {
	case pgerr.Code(err) == wire.LockNotAvailable: // the caller's own lock_timeout
		held := &locker.HeldError{Key: strings.Clone(key)}
		return backend.Wrap(name, "acquire", key, fmt.Errorf("%w: %w", held, err))
	case err == nil && rows == 0:
		err = explainRefusal(ctx, exec)
	}
	return wrapInTx("acquire", key, err)
}

// explainRefusal returns the reason why [query.LockTx] has taken no lock. It asks for the isolation
// level and not for the server's role, because a proxy may send this statement to another server.
func explainRefusal(ctx context.Context, exec locker.Tx) error {
	rows, err := exec(ctx, query.KeepsSnapshot)
	switch {
	case err != nil:
		return err
	case rows > 0:
		return errors.New("the transaction would not see the previous holder's writes: use READ COMMITTED")
	}
	return session.ErrStandby
}

func sqlExec(tx *sql.Tx) locker.Tx {
	return func(ctx context.Context, statement string, args ...any) (int64, error) {
		result, err := tx.ExecContext(ctx, statement, args...)
		if err != nil {
			return 0, err
		}
		return result.RowsAffected()
	}
}
