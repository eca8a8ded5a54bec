package pgbackend

import (
	"context"
	"database/sql"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/wire"
)

// GuardTable creates the table in which [Guard] keeps the highest token of each key. Run it in the
// database that the locks protect.
const GuardTable = `CREATE TABLE IF NOT EXISTS locker_guards (
	key   text PRIMARY KEY,
	token bigint NOT NULL
)`

// Guard makes the database reject a writer that has lost its lock. Call it in the transaction, before
// any read, with the lock's token. If a higher token is recorded for the key, Guard returns
// [locker.ErrStaleToken] and the caller must roll back. It needs the table [GuardTable], which
// it finds through search_path. All writers of a key must find the same table. [GuardedTx] does
// all of a transaction's steps in one call.
//
// The token counts only once the transaction commits. After a rollback, earlier holders can still write.
//
// Other writers with the same key wait until the transaction ends, even if they have the same token.
// Above READ COMMITTED they then fail with a serialization error. The example for workers shows how
// one holder can write in parallel. They must use the lock's context. Otherwise they go on after a loss,
// and the next holder never gets its turn.
//
// Set idle_in_transaction_session_timeout to about the TTL so that a frozen writer cannot block the
// others. That does not end one that freezes during COPY or a large result; pg_terminate_backend does.
func Guard(ctx context.Context, tx pgx.Tx, key string, token uint64) error {
	return guard(ctx, InTx(tx), key, token)
}

// GuardSQL is [Guard] for database/sql.
func GuardSQL(ctx context.Context, tx *sql.Tx, key string, token uint64) error {
	return guard(ctx, sqlExec(tx), key, token)
}

// maxToken is the highest token that any backend issues.
const maxToken = 1 << 53

func guard(ctx context.Context, exec locker.Tx, key string, token uint64) error {
	if token == 0 || token > maxToken {
		return wrap("guard", key, fmt.Errorf("invalid token %d", token))
	}
	rows, err := exec(ctx, query.Guard, key, int64(token))
	switch {
	case pgerr.Code(err) == wire.LockNotAvailable:
		return backend.Wrap(name, "guard", key, fmt.Errorf("another transaction is writing under this key: %w", err))
	case pgerr.Code(err) == wire.UndefinedTable:
		err = fmt.Errorf("table locker_guards does not exist: create it with the statement pgbackend.GuardTable: %w", err)
	case err == nil && rows == 0:
		return fmt.Errorf("%w: %q was written with a greater token than %d", locker.ErrStaleToken, key, token)
	}
	return wrapInTx("guard", key, err)
}
