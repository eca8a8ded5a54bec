package sqlbackend

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

// On MySQL and MariaDB, groups share the statements of Get and Put, and each row keeps its conditions.
//
// A group writes all of its rows or none. These servers only count the rows that an UPDATE has changed,
// and a later read cannot tell a lock that was lost from one that was released and then taken.

// groupsReads reports whether Get may join a group. On PostgreSQL, the grant is also the read.
func (s *store) groupsReads() bool { return s.sql.access == skipMySQL }

// groupsInserts reports whether inserts may join a group. MySQL cannot insert without waiting, so one
// uncommitted insert of another transaction would block the whole group, and the rows that it has written.
func (s *store) groupsInserts() bool { return s.sql.putAccess == failMariaDB }

// busyButFast reports whether a statement would have to wait, on a server that is fast enough for groups.
func (s *store) busyButFast() bool { return s.pool.Busy() && s.readLimit() > 1 }

// sharesWrites reports whether an insert or a release should wait in a group.
func (s *store) sharesWrites() bool {
	if !s.groupsReads() {
		return s.pool.Busy()
	}
	// On a slow server, a small group saves little, and its members must queue again if it fails. But
	// the many locks that one statement has granted could not be released one by one in time.
	return s.busyButFast() || s.pool.BackedUp(pool.Writing)
}

// grantBacklog is about how long grants may have to wait for a place, if they are as fast as the latest reply.
const grantBacklog = 100 * time.Millisecond

// readLimit returns how many keys one statement may read: as many as one place can grant, one by one,
// within grantBacklog. On a slow server, a lost reply would otherwise leave more grants than could be
// withdrawn in time.
//
// It is only an estimate, because commits can be much slower than reads. So no lease depends on it:
// a single grant's TTL starts after its wait, and renewals and releases go first.
func (s *store) readLimit() int {
	replyTime := s.pool.ReplyTime()
	if replyTime*pool.MaxGroup <= grantBacklog {
		return pool.MaxGroup
	}
	return max(1, int(grantBacklog/replyTime))
}

// sendReadGroup is Get for several keys.
func (s *store) sendReadGroup(c pool.Session, keys []string) (map[string]casbackend.Entry, error) {
	if err := verify(c, s.sql.before...); err != nil {
		return nil, err
	}
	keys = keys[:min(len(keys), s.readLimit())] // the server may have slowed down; the rest then go alone
	args := make([]any, len(keys))
	for i, key := range keys {
		args[i] = []byte(key)
	}
	entries, err := queryEntries(c, s.sql.getAll(len(keys)), args...)
	byKey := make(map[string]casbackend.Entry, len(keys))
	for _, key := range keys {
		byKey[key] = entryOf(key, entries)
	}
	return byKey, err
}

// sendInsertGroup is Put for several missing rows. It writes only if all tokens exceed the floor, and fails
// if a row exists.
func (s *store) sendInsertGroup(c pool.Session, writes []write) (map[string]struct{}, error) {
	// {text} is binary, so that the union converts nothing.
	const row = "SELECT {text} AS lock_key, {text} AS version, {text} AS request_id, {text} AS holder, ? AS token, ? AS ttl_ns"
	var args []any
	lowest := writes[0].Token
	for _, w := range writes {
		args = append(args, []byte(w.key), string(w.version), w.ID, []byte(w.Holder), int64(w.Token), int64(w.TTL))
		lowest = min(lowest, w.Token)
	}
	rows := row + strings.Repeat(" UNION ALL "+row, len(writes)-1)
	statement := s.sql.expand(noWait + `INSERT INTO {table} ({columns}) SELECT added.*, {now} FROM (` + rows + `) added
		WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE lock_key = {empty} AND token >= ?) AND {mayWrite}`)
	return s.writeAll(c, writes, statement, append(args, int64(lowest)))
}

// undoInserts releases what a group has granted to callers that have left, and returns those keys.
func (s *store) undoInserts(ctx context.Context, inserts []write, written map[string]struct{}) map[string]struct{} {
	var releases []write
	for _, w := range inserts {
		if _, inserted := written[w.key]; inserted && w.TTL > 0 {
			releases = append(releases, newWrite(w.key, w.version, casbackend.Record{Token: w.Token}))
		}
	}
	return s.releaseAll(ctx, releases)
}

// mysqlReleaseGroup returns Put's UPDATE for several releases, and its arguments. It first locks and counts
// the rows that still have their old versions or their leases, and writes only if all do.
func (s *statements) mysqlReleaseGroup(writes []write) (string, []any) {
	var keys, olds, leases, versions, ids, tokens []any
	for _, w := range writes {
		key := []byte(w.key)
		keys = append(keys, key)
		olds = append(olds, key, string(w.old))
		leases = append(leases, key, w.ID, w.leaseToken())
		versions = append(versions, key, string(w.version))
		ids = append(ids, key, w.ID)
		tokens = append(tokens, key, int64(w.Token))
	}
	all := strconv.Itoa(len(writes))
	ofRow := "CASE lock_key" + strings.Repeat(" WHEN ? THEN ?", len(writes)) + " END"
	hasLease := unexpired + " AND CASE lock_key" + strings.Repeat(" WHEN ? THEN request_id = ? AND token = ?", len(writes)) + " END"

	rows := "lock_key IN " + placeholders(len(writes)) + " AND (version = " + ofRow + " OR " + hasLease + ")"
	rowArgs := slices.Concat(keys, olds, leases)
	set := "version = " + ofRow + ", request_id = COALESCE(" + ofRow + ", {empty}), token = " + ofRow +
		", holder = {empty}, ttl_ns = 0, written_us = {now}"
	setArgs := slices.Concat(versions, ids, tokens)

	if s.putAccess == failMariaDB {
		// Without the derived table, MariaDB would run this as a join, with a temporary table on disk.
		matched := "(SELECT n FROM (SELECT COUNT(*) AS n FROM {table} {byKey} WHERE " + rows + " FOR UPDATE) counted)"
		return s.expand(failMariaDB.update(set, rows+" AND "+matched+" = "+all)), slices.Concat(setArgs, rowArgs, rowArgs)
	}
	return s.expand("UPDATE {joinHint} " + unlockedMySQLRows(rows, "COUNT(*) OVER () AS matched") +
		" SET " + set + " WHERE selected.matched = " + all + " AND {mayWrite}"), slices.Concat(rowArgs, setArgs)
}

// writeAll executes a group's statement, and returns the keys that it has written.
func (s *store) writeAll(c pool.Session, writes []write, statement string, args []any) (map[string]struct{}, error) {
	if err := verify(c, s.sql.before...); err != nil {
		return nil, backend.Refused(err)
	}
	changed, err := c.Exec(statement, args...)
	switch {
	case err != nil, changed == 0:
		return nil, err
	case changed != int64(len(writes)): // as after a trigger that keeps a row unchanged
		return nil, errUnconfirmed
	}
	written := make(map[string]struct{}, len(writes))
	for _, w := range writes {
		written[w.key] = struct{}{}
	}
	return written, nil
}
