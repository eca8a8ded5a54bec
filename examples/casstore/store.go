// Package casstore is a complete lock backend for MariaDB, written as a [casbackend.Store].
// It is an example for backend authors. Programs should use package sqlbackend.
package casstore

import (
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"time"

	"github.com/locker/locker/casbackend"
)

// Schema creates the table. Its names are binary, so that "a" and "A" are different locks.
const Schema = `CREATE TABLE locks (
	name VARBINARY(512) PRIMARY KEY, version CHAR(26), record BLOB, written BIGINT)`

// now is the server's time in microseconds.
const now = `TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))`

// Store keeps each record in a row. It has the Close method of its database.
type Store struct{ *sql.DB }

// Get reads a record. The join returns the server's time even if there is no record.
func (s Store) Get(ctx context.Context, key string) (e casbackend.Entry, err error) {
	var record []byte
	var written, read int64
	err = s.QueryRowContext(ctx, `SELECT IFNULL(version, ''), record, IFNULL(written, 0), `+now+`
		FROM (SELECT 1) one LEFT JOIN locks ON name = ?`, key).Scan(&e.Version, &record, &written, &read)
	if err == nil && record != nil {
		err = json.Unmarshal(record, &e.Record)
	}
	e.Written, e.Now = time.UnixMicro(written), time.UnixMicro(read)
	return e, err
}

// Put writes a record if its version is still old.
func (s Store) Put(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	const set = ` locks SET name = ?, version = ?, record = ?, written = ` + now
	version := casbackend.Version(rand.Text())
	record, _ := json.Marshal(rec) // strings and numbers cannot fail
	var result sql.Result
	var err error
	if old == "" {
		result, err = s.ExecContext(ctx, `INSERT IGNORE`+set, key, version, record)
	} else {
		result, err = s.ExecContext(ctx, `UPDATE`+set+` WHERE name = ? AND version = ?`, key, version, record, key, old)
	}
	if err != nil {
		return "", err
	}
	if rows, err := result.RowsAffected(); err != nil || rows > 0 {
		return version, err
	}
	return "", casbackend.ErrConflict
}
