package sqlbackend

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"maps"
	"time"

	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/internal/backend/sqlerr"
	"github.com/locker/locker/sqlbackend/internal/dberr"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

// postgresGrant returns the template of a statement that does the work of Get and Put for each of the
// requests, in their order. It reads the rows and the floor in one snapshot, and writes a row only over
// the version that it has read. $5 is the new version, and $6 is the stamp: see stamp.go.
// testdata/grant.sql shows it as plain SQL.
// Each OFFSET 0 keeps the planner from merging a subquery, so that the floor and the time are read once,
// and each row is found by its key.
//
// MariaDB has mariaDBGrant. MySQL has no such statement: its upsert cannot return the token or the holder.
func postgresGrant(requests string) string {
	return `WITH seen AS (
	SELECT request.*, version, request_id, holder, COALESCE(token, floor) AS token, ttl_ns, written_us, floor, now
	FROM (SELECT COALESCE((SELECT token FROM {table} WHERE lock_key = ''), 0) AS floor, {now} AS now OFFSET 0) always
	CROSS JOIN (` + requests + `) request (key, new_id, new_holder, new_ttl, n)
	LEFT JOIN LATERAL (SELECT {columns} FROM {table} WHERE lock_key = request.key OFFSET 0) found ON true
	ORDER BY n
), granted AS (
	INSERT INTO {table} AS stored ({columns})
	SELECT key, $5, new_id, new_holder, GREATEST(token + 1, now), new_ttl, now FROM seen
	WHERE floor < $6 AND {mayWrite} AND CASE
		WHEN version IS NULL THEN true
		WHEN ttl_ns > GREATEST(0, now - written_us) * 1000 THEN false
		ELSE (SELECT true FROM {table} WHERE lock_key = seen.key AND version = seen.version FOR UPDATE SKIP LOCKED) END
	ON CONFLICT (lock_key) DO UPDATE
	SET version = $5, request_id = excluded.request_id, holder = excluded.holder, token = excluded.token,
		ttl_ns = excluded.ttl_ns, written_us = excluded.written_us
	WHERE stored.version = (SELECT version FROM seen WHERE key = excluded.lock_key)
	RETURNING lock_key, current_setting('synchronous_commit') AS commit_level
)
SELECT key, version, request_id, holder, token, ttl_ns, written_us, now, {state},
	(SELECT commit_level FROM granted WHERE lock_key = key) FROM seen`
}

// The requests of postgresGrant. Each has a key, an ID, a holder, a TTL and a position.
const (
	oneRequest = `SELECT $1::bytea, $2::text, $3::bytea, $4::bigint, 1`

	// The subqueries hide the arrays' length, so that the server keeps one plan. Another transaction's
	// uncommitted insert cannot be skipped, so a group waits for it only briefly. Its members then go alone.
	// The WHERE clause is there only to set that timeout.
	groupOfRequests = `SELECT * FROM
		unnest((SELECT $1::bytea[]), (SELECT $2::text[]), (SELECT $3::bytea[]), (SELECT $4::bigint[])) WITH ORDINALITY
		WHERE (SELECT set_config('lock_timeout', '100ms', true)) IS NOT NULL`
)

// grantReply is the result of the grant statement for one key.
type grantReply struct {
	seen    casbackend.Entry
	version casbackend.Version // empty unless it wrote the row
}

// token returns the token that the statement has written, if it wrote the row. It must agree with
// the statements, and with casbackend's next token.
func (r grantReply) token() uint64 { return max(r.seen.Token+1, uint64(r.seen.Now.UnixMicro())) }

// Grant implements casbackend's internal interface for a grant in one step.
func (s *store) Grant(ctx context.Context, g backend.Grant) (casbackend.Entry, casbackend.Version, error) {
	var reply grantReply
	var err error
	switch {
	case s.sql.grant != "":
		reply, err = s.grantOnPostgres(ctx, g)
	case s.sql.upsert != "":
		reply, err = s.grantOnMariaDB(ctx, g)
	default:
		return casbackend.Entry{}, "", errors.ErrUnsupported
	}
	return reply.seen, reply.version, s.explain(err)
}

func (s *store) grantOnPostgres(ctx context.Context, g backend.Grant) (grantReply, error) {
	reply, err := s.grantGroups.Do(ctx, g.Key, g)
	switch {
	case errors.Is(err, pool.ErrAlone):
		reply, err = s.grantAlone(ctx, g, s.sendOneGrant)
	case errors.Is(err, pool.ErrInDoubt):
		err = errUnconfirmed
	}
	return reply, err
}

// grantSender executes the statement for one request, which has been admitted with the stamp.
type grantSender func(c pool.Session, g backend.Grant, stamp int64) (grantReply, error)

// grantAlone sends a request in a statement of its own.
func (s *store) grantAlone(ctx context.Context, g backend.Grant, send grantSender) (grantReply, error) {
	var unknown bool // an earlier try may have written the row, or still may
	return trusted(ctx, s, pool.Reading, func(c pool.Session) (grantReply, error) {
		if unknown {
			return grantReply{}, errUnconfirmed
		}
		stamp := s.grants.newStamp()
		if err := s.grants.admit(g, stamp); err != nil {
			return grantReply{}, err
		}
		reply, err := send(c, g, stamp)
		unknown = dberr.MayHaveWritten(err)
		return reply, err
	})
}

func (s *store) sendOneGrant(c pool.Session, g backend.Grant, stamp int64) (grantReply, error) {
	replies, err := s.sendGrant(c, []backend.Grant{g}, stamp, s.sql.grant, []byte(g.Key), g.ID, []byte(g.Holder), int64(g.TTL))
	return replies[g.Key], err
}

// sendGrantGroup leaves out a request that must not be sent. grantAlone then finds the reason.
func (s *store) sendGrantGroup(c pool.Session, requests []backend.Grant) (map[string]grantReply, error) {
	stamp := s.grants.newStamp()
	admitted := make([]backend.Grant, 0, len(requests))
	for _, g := range requests {
		if s.grants.admit(g, stamp) == nil {
			admitted = append(admitted, g)
		}
	}
	return s.sendGrant(c, admitted, stamp, s.sql.grantGroup,
		byteaArray(admitted, func(g backend.Grant) string { return g.Key }),
		textArray(admitted, func(g backend.Grant) string { return g.ID }),
		byteaArray(admitted, func(g backend.Grant) string { return g.Holder }),
		bigintArray(admitted, func(g backend.Grant) int64 { return int64(g.TTL) }))
}

// undoGrants releases, in one statement, what a group has granted to requests whose callers have left. It
// returns the keys that need no withdrawal: those that it has released, and those that were not granted.
func (s *store) undoGrants(ctx context.Context, requests []backend.Grant, replies map[string]grantReply) map[string]struct{} {
	undone := make(map[string]struct{}, len(requests))
	var releases []write
	for _, g := range requests {
		reply, replied := replies[g.Key]
		switch {
		case reply.version != "":
			releases = append(releases, newWrite(g.Key, reply.version, casbackend.Record{Token: reply.token()}))
		case replied && reply.seen.ID != g.ID: // with that ID, an earlier call may hold the key
			undone[g.Key] = struct{}{}
		}
	}
	maps.Copy(undone, s.releaseAll(ctx, releases))
	return undone
}

// sendGrant executes a statement from postgresGrant, and returns the replies by key. The requests have
// been admitted with the stamp, and args holds their fields.
func (s *store) sendGrant(c pool.Session, requests []backend.Grant, stamp int64, statement string, args ...any) (map[string]grantReply, error) {
	version := rand.Text()
	replies := make(map[string]grantReply, len(requests))
	err := c.Query(func(rows *sql.Rows) error {
		key, reply, err := s.scanGrant(c, rows, casbackend.Version(version))
		replies[key] = reply
		return err
	}, statement, append(args, version, stamp)...)
	mayBeInFlight := dberr.MayHaveWritten(err) && !endedByServer(err)
	if !mayBeInFlight {
		for _, g := range requests {
			s.grants.end(g.ID, stamp)
		}
	}
	return replies, err
}

// endedByServer reports whether err shows that the statement is no longer in flight.
func endedByServer(err error) bool {
	return pgerr.Code(err) != "" && dberr.Classify(err) != sqlerr.Disconnected
}

// scanGrant reads one row of the result of a statement that writes version.
func (s *store) scanGrant(c pool.Session, rows *sql.Rows, version casbackend.Version) (key string, reply grantReply, _ error) {
	var stored, id, holder, commitLevel sql.NullString
	var ttl, written sql.NullInt64
	var token uint64
	var now int64
	var state sessionState
	if err := rows.Scan(&key, &stored, &id, &holder, &token, &ttl, &written, &now, &state, &commitLevel); err != nil {
		return key, reply, err
	}
	reply.seen = casbackend.Entry{
		Record:  casbackend.Record{ID: id.String, Holder: holder.String, Token: token, TTL: time.Duration(ttl.Int64)},
		Version: casbackend.Version(stored.String),
		Written: time.UnixMicro(written.Int64),
		Now:     time.UnixMicro(now),
	}
	s.grants.setClock(reply.seen.Now)
	if commitLevel.Valid { // only a write returns one
		reply.version = version
		s.durability.observe(c.Context(), commitLevel.String)
	}
	return key, reply, state.err()
}
