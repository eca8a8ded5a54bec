package sqlbackend

import (
	"context"
	"database/sql"

	"github.com/locker/locker/sqlbackend/internal/pool"
)

// postgresReleaseGroup is Put's UPDATE for several releases, and returns the keys that it has written.
// The arguments are arrays of the keys, old versions, new versions, request IDs, tokens and leaseTokens.
// It skips locked rows, so it waits for none. As in groupOfRequests, the subquery hides the array's length.
// The outer cast makes ANY take its result as an array, and not as a set of rows.
var postgresReleaseGroup = skipPostgres.update(
	`version = `+ofRow("$3::text[]")+`, request_id = `+ofRow("$4::text[]")+`, token = `+ofRow("$5::bigint[]")+`,
		holder = '', ttl_ns = 0, written_us = {now}`,
	`lock_key = ANY((SELECT $1::bytea[])::bytea[]) AND (version = `+ofRow("$2::text[]")+`
		OR `+unexpired+` AND request_id = `+ofRow("$4::text[]")+` AND token = `+ofRow("$6::bigint[]")+`)`,
) + ` RETURNING lock_key`

// unexpired is the condition that a row holds its key.
const unexpired = "ttl_ns > 0 AND written_us + ttl_ns / 1000 > {now}"

// leaseToken returns the token of the lease that a group may release at any version, or -1 for none.
//
// A holder that has abandoned a renewal does not know its row's version. To read it would take a
// statement for each lock, and a Client that shuts down has no time for that.
func (w write) leaseToken() int64 {
	if w.byHolder && w.isRelease() {
		return int64(w.Token)
	}
	return -1
}

// ofRow returns an expression for the element of an array that belongs to the current row's key.
func ofRow(array string) string { return "(" + array + ")[array_position($1::bytea[], lock_key)]" }

// groupsReleases reports whether releases may join a group, which must not wait for a locked row.
func (s *store) groupsReleases() bool { return s.sql.putAccess != waitForRows }

// releaseAll takes back grants in one statement, and returns the keys that it has certainly released.
func (s *store) releaseAll(ctx context.Context, releases []write) map[string]struct{} {
	if len(releases) == 0 {
		return nil
	}
	written, err := pool.Run(ctx, s.pool, pool.Writing, func(c pool.Session) (map[string]struct{}, error) {
		return s.sendReleaseGroup(c, releases)
	})
	if err != nil {
		return nil
	}
	return written
}

// sendReleaseGroup returns the keys that it has written.
func (s *store) sendReleaseGroup(c pool.Session, writes []write) (map[string]struct{}, error) {
	if !s.sql.postgres {
		statement, args := s.sql.mysqlReleaseGroup(writes)
		return s.writeAll(c, writes, statement, args)
	}
	written := make(map[string]struct{}, len(writes))
	scan := func(rows *sql.Rows) error {
		var key string
		if err := rows.Scan(&key); err != nil {
			return err
		}
		written[key] = struct{}{}
		return nil
	}
	err := c.Query(scan, s.sql.releaseGroup,
		byteaArray(writes, func(w write) string { return w.key }),
		textArray(writes, func(w write) string { return string(w.old) }),
		textArray(writes, func(w write) string { return string(w.version) }),
		textArray(writes, func(w write) string { return w.ID }),
		bigintArray(writes, func(w write) int64 { return int64(w.Token) }),
		bigintArray(writes, write.leaseToken))
	return written, err
}
