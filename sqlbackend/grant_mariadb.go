package sqlbackend

import (
	"context"
	"crypto/rand"
	"errors"
	"strconv"
	"strings"

	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/sqlbackend/internal/dberr"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

// mariaDBGrant is the template of an upsert that writes a missing or free row, and returns the row as it
// leaves it. The arguments are the key, a random prefix for the version, the ID, the holder, the TTL, the
// stamp (see stamp.go), and the prefix twice more.
//
// It reads the row only when it writes, so it keeps the floor's row locked: otherwise a bar and a
// withdrawal could both pass it in between. READ COMMITTED cannot lock a missing row, so without the
// floor's row it does nothing.
//
// RETURNING shows only the new row, so the version ends in the previous token, which turns need.
//
// An assignment sees the earlier ones, unless sql_mode has SIMULTANEOUS_ASSIGNMENT. So the two columns
// of mariaDBFree come last, and the second also recognizes the new version.
//
// The session's state is 0, because a session that may not write gets no row.
const mariaDBGrant = noWait + `INSERT INTO {table} ({columns})
	SELECT ?, CONCAT(?, '.', floor_row.token), {text}, {text}, GREATEST(floor_row.token + 1, {now}), ?, {now}
	FROM {table} floor_row WHERE floor_row.lock_key = {empty} AND floor_row.token < ? AND {mayWrite} LOCK IN SHARE MODE
	ON DUPLICATE KEY UPDATE
		version = IF(` + mariaDBFree + `, CONCAT(?, '.', {table}.token), {table}.version),
		request_id = IF(` + mariaDBFree + `, VALUES(request_id), {table}.request_id),
		holder = IF(` + mariaDBFree + `, VALUES(holder), {table}.holder),
		token = IF(` + mariaDBFree + `, GREATEST({table}.token + 1, {now}), {table}.token),
		ttl_ns = IF(` + mariaDBFree + `, VALUES(ttl_ns), {table}.ttl_ns),
		written_us = IF(` + mariaDBFree + ` OR SUBSTRING_INDEX({table}.version, '.', 1) = ?, {now}, {table}.written_us)
	RETURNING {columns}, {now}, 0`

// mariaDBFree is the condition that the row's lease has ended.
const mariaDBFree = "{table}.ttl_ns <= GREATEST(0, {now} - {table}.written_us) * 1000"

// hasUpsert reports whether the server can use mariaDBGrant. It must have RETURNING and noWait, and its
// replicas must not run the statement again. On Galera, the lock on the floor would cover only one node.
func (s *statements) hasUpsert() bool { return s.putAccess == failMariaDB && s.catchUp == noCatchUp }

// grantOnMariaDB is Grant for a key that is probably free. It leaves the others to Get and Put, and also
// the calls that would wait for a connection, because those can share their statements.
func (s *store) grantOnMariaDB(ctx context.Context, g backend.Grant) (grantReply, error) {
	if _, pending := s.grants.stampOf(g.ID); pending {
		return grantReply{}, errUnconfirmed // so that a bar precedes the read
	}
	if s.pool.Busy() || s.contended.has(g.Key) {
		return grantReply{}, errors.ErrUnsupported
	}
	reply, err := s.grantAlone(ctx, g, s.sendUpsert)
	if err == nil && reply == (grantReply{}) {
		err = errors.ErrUnsupported
	}
	return reply, err
}

// sendUpsert executes mariaDBGrant. The reply is zero if the statement has not reached the key's row.
func (s *store) sendUpsert(c pool.Session, g backend.Grant, stamp int64) (grantReply, error) {
	prefix := rand.Text()
	rows, err := queryEntries(c, s.sql.upsert, []byte(g.Key), prefix, g.ID, []byte(g.Holder), int64(g.TTL), stamp, prefix, prefix)
	if !dberr.MayHaveWritten(err) {
		s.grants.end(g.ID, stamp)
	}
	switch {
	case s.sql.putAccess.metLockedRow(err):
		return grantReply{}, nil
	case err != nil: // even with a row, which the server returns before it commits
		return grantReply{}, err
	case len(rows) == 0: // the floor's row is missing, or else the read finds the reason
		s.createFloor(c)
		return grantReply{}, nil
	}
	row := rows[0]
	s.grants.setClock(row.Now)
	reply := upsertReply(row, prefix)
	if reply.version == "" {
		s.contended.add(g.Key)
	}
	return reply, nil
}

// upsertReply interprets the row that mariaDBGrant has returned. Unless that very execution has granted
// it, the row counts as a read. A proxy may have run the statement twice.
func upsertReply(row casbackend.Entry, prefix string) grantReply {
	suffix, written := strings.CutPrefix(string(row.Version), prefix+".")
	previous, err := strconv.ParseUint(suffix, 10, 64)
	granted := grantReply{seen: casbackend.Entry{Record: casbackend.Record{Token: previous}, Now: row.Now}, version: row.Version}
	if !written || err != nil || granted.token() != row.Token {
		return grantReply{seen: row}
	}
	return granted
}
