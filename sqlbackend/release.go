package sqlbackend

import (
	"context"
	"database/sql"
	"errors"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

// postgresReleaseGroup is Put's UPDATE for several releases, and returns the keys that it has written.
// The arguments are arrays of the keys, old versions, new versions, request IDs and tokens. It skips
// locked rows, so it waits for none. As in groupOfRequests, the subquery hides the array's length. The
// outer cast makes ANY take its result as an array, and not as a set of rows.
var postgresReleaseGroup = skipPostgres.update(
	`version = `+ofRow("$3::text[]")+`, request_id = `+ofRow("$4::text[]")+`, token = `+ofRow("$5::bigint[]")+`,
		holder = '', ttl_ns = 0, written_us = {now}`,
	`lock_key = ANY((SELECT $1::bytea[])::bytea[]) AND version = `+ofRow("$2::text[]"),
) + ` RETURNING lock_key`

// ofRow returns an expression for the element of an array that belongs to the current row's key.
func ofRow(array string) string { return "(" + array + ")[array_position($1::bytea[], lock_key)]" }

// isRelease reports whether w frees an existing row.
func (w write) isRelease() bool { return w.old != "" && w.TTL == 0 && w.Holder == "" }

// release is Put for a write that may join a group.
func (s *store) release(ctx context.Context, w write) error {
	_, err := s.releaseGroups.do(ctx, w.key, w)
	switch {
	case errors.Is(err, errAlone):
		return s.putAlone(ctx, w)
	case errors.Is(err, errInDoubt):
		return s.repeatRelease(ctx, w)
	}
	return err
}

// repeatRelease settles a write that a group may have made. Both statements expect the same version,
// so at most one of them writes. casbackend could settle it too, but its budget for repeats is smaller
// than a group.
func (s *store) repeatRelease(ctx context.Context, w write) error {
	err := s.putAlone(ctx, w)
	switch {
	case errors.Is(err, casbackend.ErrConflict):
		if stored, readErr := s.Get(ctx, w.key); readErr == nil && stored.Version == w.version {
			return nil
		}
		return errUnconfirmed
	case errors.Is(err, locker.ErrRefused): // which is true only of the repeat
		return errUnconfirmed
	}
	return err
}

// sendReleaseGroup returns the keys that it has written.
func (s *store) sendReleaseGroup(c session, writes []write) (map[string]struct{}, error) {
	written := make(map[string]struct{}, len(writes))
	scan := func(rows *sql.Rows) error {
		var key string
		if err := rows.Scan(&key); err != nil {
			return err
		}
		written[key] = struct{}{}
		return nil
	}
	err := c.query(scan, s.sql.releaseGroup,
		byteaArray(writes, func(w write) string { return w.key }),
		textArray(writes, func(w write) string { return string(w.old) }),
		textArray(writes, func(w write) string { return string(w.version) }),
		textArray(writes, func(w write) string { return w.ID }),
		bigintArray(writes, func(w write) int64 { return int64(w.Token) }))
	return written, err
}
