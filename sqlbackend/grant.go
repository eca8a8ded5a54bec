package sqlbackend

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgerr"
)

// On PostgreSQL one statement does the work of Get and Put. It reads the row and the floor in one
// snapshot, and writes only over the version that it has read.
//
// A statement that is delayed in the network would read the row too late, after its request has been
// withdrawn. So each carries a stamp, and writes only while the floor is below that stamp. To bar a
// statement that has had no reply, the store raises the floor to its stamp. Any number would be safe.
// A recent time of the server is usually above the floor, and below the tokens of other writes.
//
// MySQL has no such statement. Its upsert cannot return the token or the holder, and locks the holder's
// row even if it changes nothing.
const postgresGrant = `WITH seen AS (
	SELECT version, request_id, holder, COALESCE(token, floor) AS token, ttl_ns, written_us, floor, now
	FROM (SELECT COALESCE((SELECT token FROM {table} WHERE lock_key = ''), 0) AS floor, {now} AS now OFFSET 0) always
	LEFT JOIN {table} ON lock_key = $1
), granted AS (
	INSERT INTO {table} AS stored ({columns})
	SELECT $1, $2, $3, $4, GREATEST(token + 1, now), $5, now FROM seen
	WHERE floor < $6 AND {mayWrite} AND CASE
		WHEN version IS NULL THEN true
		WHEN ttl_ns > GREATEST(0, now - written_us) * 1000 THEN false
		ELSE (SELECT true FROM {table} WHERE lock_key = $1 AND version = seen.version FOR UPDATE SKIP LOCKED) END
	ON CONFLICT (lock_key) DO UPDATE
	SET version = $2, request_id = $3, holder = $4, token = excluded.token, ttl_ns = $5, written_us = excluded.written_us
	WHERE stored.version = (SELECT version FROM seen)
	RETURNING current_setting('synchronous_commit') AS commit_level
)
SELECT version, request_id, holder, token, ttl_ns, written_us, now, {state}, (SELECT commit_level FROM granted) FROM seen`

// stampLag keeps stamps behind the tokens of the writes in flight, which a higher floor would reject.
// It must be well below the 20 s by which the clean-up keeps the floor behind the clock.
const stampLag = 5 * time.Second

// grants tracks the grant statements that have had no reply.
type grants struct {
	mu         sync.Mutex
	unanswered map[string]int64 // stamps by request ID
	serverTime time.Time        // in the latest reply
	received   time.Time        // that reply, by the local clock
}

func (g *grants) setClock(serverTime time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.serverTime = serverTime
	g.received = time.Now()
}

// begin returns the stamp for a statement. It returns false if the request has one without a reply.
func (g *grants) begin(id string) (stamp int64, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, pending := g.unanswered[id]; pending {
		return 0, false
	}
	if g.unanswered == nil {
		g.unanswered = make(map[string]int64)
	}
	serverNow := g.serverTime.Add(time.Since(g.received)) // an estimate
	stamp = serverNow.Add(-stampLag).UnixMicro()
	g.unanswered[id] = stamp
	return stamp, true
}

// end forgets a statement that has had a reply, or was not sent.
func (g *grants) end(id string, stamp int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.unanswered[id] == stamp {
		delete(g.unanswered, id)
	}
}

func (g *grants) stampOf(id string) (stamp int64, pending bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	stamp, pending = g.unanswered[id]
	return stamp, pending
}

// barred forgets the statements that a floor has stopped.
func (g *grants) barred(floor int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.unanswered, func(_ string, stamp int64) bool { return stamp <= floor })
}

// grantReply is the result of the grant statement.
type grantReply struct {
	seen    casbackend.Entry
	version casbackend.Version // empty unless it wrote the row
}

// Grant implements casbackend's internal interface for a grant in one step.
func (s *store) Grant(ctx context.Context, g backend.Grant) (casbackend.Entry, casbackend.Version, error) {
	if s.sql.grant == "" {
		return casbackend.Entry{}, "", errors.ErrUnsupported
	}
	var unknown bool // an earlier try may have written the row, or still may
	reply, err := trusted(ctx, s, reading, func(c session) (reply grantReply, err error) {
		if unknown {
			return reply, errUnconfirmed
		}
		stamp, ok := s.grants.begin(g.ID)
		if !ok {
			return reply, errUnconfirmed
		}
		if g.Finished() { // checked after begin, so that a later withdrawal finds a stamp to bar
			s.grants.end(g.ID, stamp)
			return reply, errors.ErrUnsupported
		}
		reply, err = s.sendGrant(c, g, stamp)
		unknown = mayHaveWritten(err)
		if !unknown || endedByServer(err) {
			s.grants.end(g.ID, stamp)
		}
		return reply, err
	})
	return reply.seen, reply.version, s.explain(err)
}

// endedByServer reports whether err shows that the statement is no longer in flight.
func endedByServer(err error) bool {
	return pgerr.Code(err) != "" && classify(err) != pgerr.Disconnected
}

func (s *store) sendGrant(c session, g backend.Grant, stamp int64) (reply grantReply, err error) {
	version := rand.Text()
	err = c.query(func(rows *sql.Rows) error {
		var stored, id, holder, commitLevel sql.NullString
		var ttl, written sql.NullInt64
		var token uint64
		var now int64
		var state sessionState
		if err := rows.Scan(&stored, &id, &holder, &token, &ttl, &written, &now, &state, &commitLevel); err != nil {
			return err
		}
		reply.seen = casbackend.Entry{
			Record:  casbackend.Record{ID: id.String, Holder: holder.String, Token: token, TTL: time.Duration(ttl.Int64)},
			Version: casbackend.Version(stored.String),
			Written: time.UnixMicro(written.Int64),
			Now:     time.UnixMicro(now),
		}
		s.grants.setClock(reply.seen.Now)
		if commitLevel.Valid { // only a write returns one
			reply.version = casbackend.Version(version)
			s.durability.observe(c.ctx, commitLevel.String)
		}
		return state.err()
	}, s.sql.grant, []byte(g.Key), version, g.ID, []byte(g.Holder), int64(g.TTL), stamp)
	return reply, err
}

// Bar implements casbackend's internal interface for a grant in one step.
func (s *store) Bar(ctx context.Context, g backend.Grant) error {
	stamp, pending := s.grants.stampOf(g.ID)
	if !pending {
		return nil
	}
	if err := s.exec(ctx, writing, s.sql.raiseFloor, stamp, stamp); err != nil {
		return err
	}
	s.grants.barred(stamp)
	return nil
}
