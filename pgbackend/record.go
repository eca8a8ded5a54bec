package pgbackend

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/internal/backend/pgpublication"
	"github.com/locker/locker/internal/backend/pgschema"
	"github.com/locker/locker/internal/backend/sqlerr"
	"github.com/locker/locker/pgbackend/internal/wire"
)

var _ locker.TxRecordStore = (*Backend)(nil)

var errRecordLocked = backend.Unavailable(errors.New("another transaction has locked the record or its table"))

// InTx lets a record be written in tx, for example by job.Run.SaveTx. The transaction must be in the
// Backend's database. For database/sql, use sqlbackend.InTx.
func InTx(tx pgx.Tx) locker.Tx {
	return func(ctx context.Context, statement string, args ...any) (int64, error) {
		tag, err := tx.Exec(ctx, statement, args...)
		return tag.RowsAffected(), err
	}
}

// ClaimRecord implements [locker.RecordStore]. It creates the table locker_records if necessary.
func (b *Backend) ClaimRecord(ctx context.Context, key string, token uint64) (rec locker.Record, err error) {
	err = b.callRecord(ctx, "claim record", locker.Record{Key: key, Token: token}, func(ctx context.Context) error {
		rows, err := b.pool.Exec(ctx, b.records.Claim(key, token))
		if missingTable(err) {
			if err := b.createRecords(ctx); err != nil {
				return err
			}
			rows, err = b.pool.Exec(ctx, b.records.Claim(key, token))
		}
		switch {
		case err != nil:
			return err
		case len(rows) == 0:
			return locker.ErrStaleToken
		}
		rec, err = scanRecord(key, rows[0])
		return err
	})
	return rec, err
}

// WriteRecord implements [locker.RecordStore].
func (b *Backend) WriteRecord(ctx context.Context, rec locker.Record) error {
	return b.callRecord(ctx, "write record", rec, func(ctx context.Context) error {
		rows, err := b.pool.Exec(ctx, b.records.Write(rec.Key, rec.Token, rec.Seq, rec.Value))
		noMatch := err == nil && len(rows) == 0
		if noMatch || missingTable(err) {
			return locker.ErrStaleToken
		}
		return err
	})
}

// WriteRecordTx implements [locker.TxRecordStore].
func (b *Backend) WriteRecordTx(ctx context.Context, tx locker.Tx, rec locker.Record) error {
	return b.callRecord(ctx, "write record", rec, func(ctx context.Context) error {
		if tx == nil {
			return errors.New("nil transaction")
		}
		rows, err := tx(ctx, b.records.WriteTx(), b.opts.Prefix, []byte(rec.Key), int64(rec.Token), int64(rec.Seq), rec.Value)
		switch {
		case missingTable(err):
			return fmt.Errorf("%w: the transaction's database has no records: %w", locker.ErrStaleToken, err)
		case err == nil && rows == 0:
			return locker.ErrStaleToken
		}
		return err
	})
}

// ReadRecord implements [locker.RecordStore].
func (b *Backend) ReadRecord(ctx context.Context, key string) (rec locker.Record, err error) {
	err = b.callRecord(ctx, "read record", locker.Record{Key: key, Token: 1}, func(ctx context.Context) error {
		rows, err := b.pool.Exec(ctx, b.records.Read(key))
		switch {
		case missingTable(err), err == nil && len(rows) == 0:
			rec = locker.Record{Key: key}
			return nil
		case err == nil:
			rec, err = scanRecord(key, rows[0])
		}
		return err
	})
	return rec, err
}

// DeleteRecord implements [locker.RecordStore].
func (b *Backend) DeleteRecord(ctx context.Context, key string) error {
	return b.callRecord(ctx, "delete record", locker.Record{Key: key, Token: 1}, func(ctx context.Context) error {
		if _, err := b.pool.Exec(ctx, b.records.Delete(key)); !missingTable(err) {
			return err
		}
		return nil
	})
}

// callRecord is [Backend.call] for a method that needs rec to be valid.
func (b *Backend) callRecord(ctx context.Context, op string, rec locker.Record, body func(context.Context) error) error {
	return b.call(ctx, op, rec.Key, func(ctx context.Context) error {
		err := rec.Validate()
		if err == nil {
			err = body(ctx)
		}
		switch code := pgerr.Code(err); {
		case code == wire.LockNotAvailable:
			return errRecordLocked
		case code == wire.InsufficientPrivilege && !backend.NeedsSetup(err):
			return backend.Setup(fmt.Errorf("%w; have the table's owner run: %s", err, b.grantRecords()))
		}
		return err
	})
}

func (b *Backend) createRecords(ctx context.Context) error {
	if pgpublication.WouldCover(b.records.Table, func(query string) bool { return b.says(ctx, query) }) {
		return pgpublication.Refuse(b.adviseRecords(errors.New("a subscriber may lack it")))
	}
	if b.opts.WithoutDDL {
		return b.adviseRecords(errors.New("ddl is false"))
	}
	_, err := b.pool.Exec(ctx, b.records.Create())
	switch pgerr.Code(err) {
	case wire.UniqueViolation, wire.DuplicateTable, wire.DuplicateObject:
		return nil // another client was first
	case wire.InsufficientPrivilege:
		return b.adviseRecords(err)
	}
	return err
}

// adviseRecords adds the statements that create the table of records to the reason why that was not done.
func (b *Backend) adviseRecords(reason error) error {
	return backend.Setup(fmt.Errorf("cannot create the table for records (%w): have an administrator run %s%s; %s",
		reason, pgschema.Ensure(b.records.Table, "<role>", pgschema.Denied(reason)), b.records.Definition(), b.grantRecords()))
}

// says reports whether a query returns true. The role may not see the catalog, so an error counts as false.
func (b *Backend) says(ctx context.Context, query string) bool {
	rows, err := b.pool.Query(ctx, query)
	if err != nil || len(rows) != 1 {
		return false
	}
	var result bool
	err = rows[0].Scan(&result)
	return err == nil && result
}

func (b *Backend) grantRecords() string {
	return "GRANT SELECT, INSERT, UPDATE, DELETE ON " + b.records.Table + " TO <role>"
}

func missingTable(err error) bool { return pgerr.Classify(err) == sqlerr.MissingTable }

func scanRecord(key string, row wire.Row) (locker.Record, error) {
	var token, seq int64
	var text string
	if err := row.Scan(&token, &seq, &text); err != nil {
		return locker.Record{}, err
	}
	value, err := hex.DecodeString(strings.TrimPrefix(text, `\x`))
	return locker.Record{Key: key, Token: uint64(token), Seq: uint64(seq), Value: value}, err
}
