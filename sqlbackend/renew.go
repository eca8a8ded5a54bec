package sqlbackend

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"slices"
	"strings"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

func (s *store) Renew(ctx context.Context, entries []casbackend.Entry) ([]casbackend.Version, error) {
	entries = slices.Clone(entries)
	versions, groupErr := s.renewInGroup(ctx, entries)
	if groupErr == nil {
		return versions, nil
	}
	versions, err := pool.Run(ctx, s.pool, pool.Renewing, func(c pool.Session) ([]casbackend.Version, error) {
		return s.renewOn(c, entries)
	})
	err = s.explain(err)
	if errors.Is(err, locker.ErrRefused) && errors.Is(groupErr, pool.ErrInDoubt) {
		err = backend.AfterWrite(err)
	}
	return versions, err
}

// renewOn is Renew on one connection.
func (s *store) renewOn(c pool.Session, entries []casbackend.Entry) ([]casbackend.Version, error) {
	if err := verify(c, s.sql.before...); err != nil {
		return nil, err
	}
	version := casbackend.Version(rand.Text())
	rows, err := s.sendRenewal(c, version, entries)
	versions := make([]casbackend.Version, len(entries))
	switch {
	case err != nil || rows == 0:
		return versions, err
	case rows == int64(len(entries)):
		return slices.Repeat([]casbackend.Version{version}, len(entries)), nil
	}
	// MySQL has no RETURNING, so read which rows were written.
	keys := paddedKeys(entries)
	stored, err := queryEntries(c, s.sql.read(len(keys)), keys...)
	for i, e := range entries {
		if slices.ContainsFunc(stored, func(got casbackend.Entry) bool {
			return got.Version == version && sameLease(got, e)
		}) {
			versions[i] = version
		}
	}
	return versions, err
}

// sameLease reports whether two entries are of one lease, whatever their versions.
func sameLease(a, b casbackend.Entry) bool {
	return a.Key == b.Key && a.ID == b.ID && a.Token == b.Token && a.TTL == b.TTL
}

// sendRenewal returns the number of rows that it has renewed.
func (s *store) sendRenewal(c pool.Session, version casbackend.Version, entries []casbackend.Entry) (renewed int64, err error) {
	statement, args := s.sql.renew(version, entries)
	if s.sql.access != skipPostgres {
		return c.Exec(statement, args...)
	}
	var commitLevel sql.NullString
	err = c.Query(func(rows *sql.Rows) error { return rows.Scan(&renewed, &commitLevel) },
		"WITH renewed AS ("+statement+" RETURNING current_setting('synchronous_commit') AS commit_level) "+
			"SELECT count(*), min(commit_level) FROM renewed", args...)
	if commitLevel.Valid {
		s.durability.observe(c.Context(), commitLevel.String)
	}
	return renewed, err
}

// renew returns the statement that gives the entries' rows a new version, and its arguments.
func (s *statements) renew(version casbackend.Version, entries []casbackend.Entry) (string, []any) {
	// A statement that has waited for the table keeps its old time, hence GREATEST.
	const set = "version = ?, written_us = GREATEST(written_us, {now})"
	rows, args := s.rowsOf(entries)
	statement := s.expand(s.access.update(set, "written_us + ttl_ns / 1000 > {now} AND "+rows))
	return statement, s.access.updateArgs([]any{string(version)}, args)
}

// rowsOf returns the condition that selects the rows that still have the entries' leases, and its arguments.
func (s *statements) rowsOf(entries []casbackend.Entry) (string, []any) {
	if s.postgres {
		return inArrays, []any{
			byteaArray(entries, func(e casbackend.Entry) string { return e.Key }),
			textArray(entries, func(e casbackend.Entry) string { return e.ID }),
			bigintArray(entries, func(e casbackend.Entry) int64 { return int64(e.Token) }),
			bigintArray(entries, func(e casbackend.Entry) int64 { return int64(e.TTL) }),
		}
	}
	keys := paddedKeys(entries)
	args := slices.Clone(keys)
	for i, key := range keys {
		e := entries[i%len(entries)]
		args = append(args, key, e.ID, int64(e.Token), int64(e.TTL))
	}
	return "lock_key IN " + placeholders(len(keys)) + " AND CASE lock_key" +
		strings.Repeat(" WHEN ? THEN request_id = ? AND token = ? AND ttl_ns = ?", len(keys)) + " END", args
}

// inArrays selects rows on PostgreSQL, where a thousand arguments would cost more than the update.
// IS TRUE keeps the subquery from becoming a join, which could lock rows in the order of the batch.
const inArrays = `lock_key = ANY($2::bytea[]) AND ((lock_key, request_id, token, ttl_ns) IN
	(SELECT * FROM unnest($2::bytea[], $3::text[], $4::bigint[], $5::bigint[]))) IS TRUE`

func paddedKeys(entries []casbackend.Entry) []any {
	keys := make([]any, padded(len(entries)))
	for i := range keys {
		keys[i] = []byte(entries[i%len(entries)].Key)
	}
	return keys
}
