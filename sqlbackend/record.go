package sqlbackend

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"slices"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgpublication"
	"github.com/locker/locker/internal/backend/pgrecord"
	"github.com/locker/locker/internal/backend/sqlerr"
	"github.com/locker/locker/sqlbackend/internal/dberr"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

var (
	_ locker.TxRecordStore = (*Backend)(nil)
	_ locker.RecordStore   = (*store)(nil) // package casbackend validates the arguments and calls it
)

// InTx lets a record be written in tx, for example by job.Run.SaveTx. The transaction must be on the
// server and database that keep the record. On PostgreSQL it also works with package pgbackend.
func InTx(tx *sql.Tx) locker.Tx {
	return func(ctx context.Context, query string, args ...any) (int64, error) {
		result, err := tx.ExecContext(ctx, query, args...)
		if err != nil {
			return 0, err
		}
		return result.RowsAffected()
	}
}

// WriteRecordTx implements [locker.TxRecordStore]. After any error the caller must roll back.
func (b *Backend) WriteRecordTx(ctx context.Context, tx locker.Tx, rec locker.Record) error {
	return backend.Wrap(b.Capabilities().Backend, "write record", rec.Key, b.store.writeRecordTx(ctx, tx, rec))
}

// recordSQL is the SQL for the table of records. The arguments are those of package pgrecord, except
// on MySQL, where they are not numbered.
type recordSQL struct {
	pgrecord.Statements
	table string
}

// recordStatements names the table after the lock table. That name is also the scope, in case it had
// to be shortened.
func (s *statements) recordStatements() recordSQL {
	const suffix = "_records"
	const maxName = 63 // on PostgreSQL
	stem := s.name[:min(len(s.name), maxName-len(suffix))]
	r := recordSQL{table: s.qualify(stem + suffix)}
	if s.postgres {
		r.Statements = pgrecord.New(r.table, s.mayWrite)
		r.Claim += ", 0" // a sessionState
	} else {
		r.Statements = mysqlRecords(r.table, s.mayWrite)
	}
	r.Read = "SELECT COALESCE(token, 0), COALESCE(seq, 0), value, " + s.state +
		" FROM (SELECT 1 AS one) always LEFT JOIN (" + r.Read + ") found ON true LIMIT 1"
	for _, statement := range []*string{&r.Claim, &r.Write, &r.Delete, &r.Read} {
		*statement = s.catchUp.apply(*statement)
	}
	return r
}

// mysqlRecords has a random version, because MySQL does not count a row that a write leaves unchanged.
// Nor does such a write wait for a replica.
func mysqlRecords(table, mayWrite string) pgrecord.Statements {
	const row = ` WHERE scope = ? AND lock_key = ?`
	write := `UPDATE ` + table + ` SET version = ?, seq = ?, value = COALESCE(?, X'')` + row + ` AND token = ? AND seq `
	return pgrecord.Statements{
		Create: `CREATE TABLE IF NOT EXISTS ` + table + ` (
  scope    VARBINARY(64) NOT NULL,
  lock_key VARBINARY(512) NOT NULL,
  version  VARBINARY(64) NOT NULL,
  token    BIGINT NOT NULL,
  seq      BIGINT NOT NULL,
  value    MEDIUMBLOB NOT NULL,
  PRIMARY KEY (scope, lock_key)
) ENGINE=InnoDB`,
		Claim: `INSERT INTO ` + table + ` (scope, lock_key, version, token, seq, value)
			SELECT ?, ?, X'', ?, 0, X'' FROM DUAL WHERE ` + mayWrite + `
			ON DUPLICATE KEY UPDATE version = ?,
				seq = CASE WHEN token < ? THEN 0 ELSE seq END, token = GREATEST(token, ?)`,
		Write:   write + `<= ? AND ` + mayWrite,
		WriteTx: write + `< ?`,
		Read:    `SELECT token, seq, value FROM ` + table + row,
		Delete:  `DELETE FROM ` + table + row + ` AND ` + mayWrite,
	}
}

func (s *store) writeArgs(rec locker.Record) []any {
	key := []byte(rec.Key)
	token := int64(rec.Token)
	seq := int64(rec.Seq)
	if s.sql.postgres {
		return []any{s.sql.name, key, token, seq, rec.Value}
	}
	return []any{rand.Text(), seq, rec.Value, s.sql.name, key, token, seq}
}

// queryRecord executes a statement that selects a token, seq, value and sessionState, or no row.
func queryRecord(c pool.Session, key, statement string, args ...any) (locker.Record, error) {
	rec := locker.Record{Key: key}
	var state sessionState
	err := c.Query(func(rows *sql.Rows) error { return rows.Scan(&rec.Token, &rec.Seq, &rec.Value, &state) }, statement, args...)
	if err == nil {
		err = state.err()
	}
	return rec, err
}

func (s *store) ClaimRecord(ctx context.Context, key string, token uint64) (locker.Record, error) {
	if err := s.checkRecordsKey(ctx); err != nil {
		return locker.Record{}, err
	}
	claim := func(c pool.Session) (locker.Record, error) {
		if s.sql.postgres {
			return queryRecord(c, key, s.records.Claim, s.sql.name, []byte(key), int64(token))
		}
		if _, err := c.Exec(s.records.Claim, s.sql.name, []byte(key), int64(token), rand.Text(), int64(token), int64(token)); err != nil {
			return locker.Record{}, err
		}
		rec, err := queryRecord(c, key, s.records.Read, s.sql.name, []byte(key))
		if err == nil && rec.Token < token {
			err = backend.Unavailable(errors.New("the record was deleted during the claim"))
		}
		return rec, err
	}
	rec, err := trusted(ctx, s, pool.Recording, claim)
	missing := dberr.Classify(err) == sqlerr.MissingTable
	if missing && s.wouldPublish(ctx, s.records.table) {
		return locker.Record{}, pgpublication.Refuse(explain(err, s.records.table, s.records.Create))
	}
	if missing && s.mayCreate {
		createErr := s.createTable(ctx, s.records.Create)
		rec, err = trusted(ctx, s, pool.Recording, claim)
		if err != nil && createErr != nil {
			err = createErr
		}
	}
	if err == nil && rec.Token != token {
		return locker.Record{}, locker.ErrStaleToken
	}
	err = explainForeign(err, s.records.table)
	return rec, explain(err, s.records.table, s.records.Create)
}

func (s *store) WriteRecord(ctx context.Context, rec locker.Record) error {
	rec.Value = slices.Clone(rec.Value) // the statement may outlive the call
	// Each try needs a version of its own, or MySQL would not count a repeat after a lost reply.
	return s.changeRecord(ctx, locker.ErrStaleToken, s.records.Write, func() []any { return s.writeArgs(rec) })
}

func (s *store) DeleteRecord(ctx context.Context, key string) error {
	return s.changeRecord(ctx, nil, s.records.Delete, func() []any { return []any{s.sql.name, []byte(key)} })
}

// changeRecord executes a write, and returns noMatch if the table or a matching row does not exist.
func (s *store) changeRecord(ctx context.Context, noMatch error, statement string, args func() []any) error {
	var unknown bool // an earlier try may have changed the row
	rows, err := trusted(ctx, s, pool.Recording, func(c pool.Session) (int64, error) {
		rows, err := c.Exec(statement, args()...)
		mayBeOwnDoing := unknown && noMatch != nil // so noMatch could be a false answer
		switch {
		case err != nil:
			unknown = unknown || dberr.MayHaveWritten(err)
		case rows == 0 && mayBeOwnDoing:
			err = errUnconfirmed
		case rows == 0:
			err = verify(c, s.sql.selectState()) // the statement may not have been allowed to write
		}
		return rows, err
	})
	noRow := err == nil && rows == 0
	if noRow || dberr.Classify(err) == sqlerr.MissingTable {
		return noMatch
	}
	return explain(err, s.records.table, s.records.Create)
}

func (s *store) ReadRecord(ctx context.Context, key string) (locker.Record, error) {
	rec, err := trusted(ctx, s, pool.Reading, func(c pool.Session) (locker.Record, error) {
		return queryRecord(c, key, s.records.Read, s.sql.name, []byte(key))
	})
	if dberr.Classify(err) == sqlerr.MissingTable {
		return locker.Record{Key: key}, nil
	}
	err = explainForeign(err, s.records.table)
	return rec, explain(err, s.records.table, s.records.Create)
}

func (s *store) writeRecordTx(ctx context.Context, tx locker.Tx, rec locker.Record) error {
	if err := rec.Validate(); err != nil {
		return err
	}
	ctx, leave, err := s.pool.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	rows, err := tx(ctx, s.records.WriteTx, s.writeArgs(rec)...)
	if dberr.Classify(err).Outage() {
		err = backend.Unavailable(err)
	} else if err == nil && rows == 0 {
		err = locker.ErrStaleToken
	}
	return backend.Interrupted(ctx, explain(err, s.records.table, s.records.Create))
}
