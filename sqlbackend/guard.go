package sqlbackend

import (
	"context"
	"database/sql"
	"fmt"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/sqlerr"
	"github.com/locker/locker/sqlbackend/internal/dberr"
)

// These statements create the table in which [Guard] keeps the highest token of each key. Run one
// in the database that the locks protect. On PostgreSQL, package pgbackend uses the same table.
const (
	PostgresGuardTable = `CREATE TABLE IF NOT EXISTS locker_guards (
  key   text PRIMARY KEY,
  token bigint NOT NULL
)`
	MySQLGuardTable = `CREATE TABLE IF NOT EXISTS locker_guards (
  lock_key VARBINARY(512) PRIMARY KEY,
  token    BIGINT NOT NULL
) ENGINE=InnoDB`
)

// Guard makes the database reject a writer that has lost its lock. Call it in the transaction, before
// any read, with the token of a lock from any backend. If a higher token is recorded for the key, Guard
// returns [locker.ErrStaleToken]. After any error the caller must roll back.
//
// The token counts only once the transaction commits. After a rollback, earlier holders can still write.
//
// Other guarded transactions on the key wait until this one ends, even if they have the same token, but
// renewals do not. On PostgreSQL above READ COMMITTED, they then fail with a serialization error. An
// example of pgbackend.Guard shows how one holder's workers can write in parallel.
//
// Limit idle transactions on the server, so that a frozen writer cannot block its successors. On
// PostgreSQL, that does not end one that freezes during COPY or a large result; pg_terminate_backend does.
//
// Guard needs [PostgresGuardTable] or [MySQLGuardTable]. [GuardedTx] does all of a transaction's steps in
// one call.
func Guard(ctx context.Context, tx *sql.Tx, dialect Dialect, key string, token uint64) error {
	return backend.Wrap(string(dialect), "guard", key, guard(ctx, tx, dialect, key, token))
}

// maxToken is the highest token that any backend issues.
const maxToken = 1 << 53

func guard(ctx context.Context, tx *sql.Tx, dialect Dialect, key string, token uint64) (err error) {
	var highest uint64
	var schema string
	switch {
	case token == 0 || token > maxToken:
		return fmt.Errorf("invalid token %d", token)
	case len(key) > locker.MaxKeyLength:
		return fmt.Errorf("the key has %d bytes: the limit is %d", len(key), locker.MaxKeyLength)
	case dialect == Postgres:
		schema = PostgresGuardTable
		highest, err = recordPostgres(ctx, tx, key, int64(token))
	case dialect == MySQL:
		schema = MySQLGuardTable
		highest, err = recordMySQL(ctx, tx, key, int64(token))
	default:
		return errDialect
	}
	switch {
	case dberr.Classify(err) == sqlerr.MissingTable:
		return fmt.Errorf("%w; create it with: %s", err, oneLine(schema))
	case err == nil && highest > token:
		return fmt.Errorf("%w: got %d after %d", locker.ErrStaleToken, token, highest)
	}
	return err
}

func recordPostgres(ctx context.Context, tx *sql.Tx, key string, token int64) (highest uint64, err error) {
	const record = `INSERT INTO locker_guards AS stored (key, token) VALUES ($1, $2)
		ON CONFLICT (key) DO UPDATE SET token = GREATEST(stored.token, excluded.token) RETURNING token`
	err = tx.QueryRowContext(ctx, record, key, token).Scan(&highest)
	return highest, err
}

func recordMySQL(ctx context.Context, tx *sql.Tx, key string, token int64) (highest uint64, err error) {
	const record = `INSERT INTO locker_guards (lock_key, token) VALUES (?, ?)
		ON DUPLICATE KEY UPDATE token = GREATEST(token, ?)`
	if _, err := tx.ExecContext(ctx, record, []byte(key), token, token); err != nil {
		return 0, err
	}
	// A plain SELECT would read the transaction's snapshot, which may predate the next holder.
	// A table that has lost its primary key has several rows for a key.
	const read = `SELECT MAX(token) FROM locker_guards WHERE lock_key = ? FOR UPDATE`
	err = tx.QueryRowContext(ctx, read, []byte(key)).Scan(&highest)
	return highest, err
}
