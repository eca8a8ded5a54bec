package sqlbackend

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/sqlerr"
	"github.com/locker/locker/sqlbackend/internal/dberr"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

// write is a Put, with the version that it gives the row.
type write struct {
	casbackend.Record
	key          string
	old, version casbackend.Version
	created      time.Time // before any statement with this write was sent
	byHolder     bool      // it comes from the holder of a lease
}

func newWrite(key string, old casbackend.Version, rec casbackend.Record) write {
	return write{Record: rec, key: key, old: old, version: casbackend.Version(rand.Text()), created: time.Now()}
}

// receipt is the result of a write that has succeeded.
type receipt struct {
	version casbackend.Version
	start   time.Time // before the statement that wrote it was sent
}

// isInsert reports whether w creates a row.
func (w write) isInsert() bool { return w.old == "" }

// isRelease reports whether w frees an existing row.
func (w write) isRelease() bool { return !w.isInsert() && w.TTL == 0 && w.Holder == "" }

// priorityOf puts the grants of new locks behind other writes, because a group of reads queues many at
// once. A request that has lost a race skips that queue, where the version that it has read would go
// stale again.
func (s *store) priorityOf(ctx context.Context, w write) pool.Priority {
	isNewLock := w.TTL > 0 && !backend.IsForHolder(ctx)
	if isNewLock && s.groupsReads() && !s.lostRace.Has(w.ID) {
		return pool.Granting
	}
	return pool.Writing
}

// Put reports a conflict if the statement may not write, or the row is locked. The Get that follows
// finds the first, and casbackend outlasts the second.
func (s *store) Put(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	version, _, err := s.TimedPut(ctx, key, old, rec)
	return version, err
}

// TimedPut implements casbackend's internal interface for a store with a queue.
func (s *store) TimedPut(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, time.Time, error) {
	w := newWrite(key, old, rec)
	w.byHolder = backend.IsForHolder(ctx)
	r, err := s.putInGroup(ctx, w)
	switch {
	case errors.Is(err, pool.ErrAlone):
		r, err = s.putAlone(ctx, w)
	case errors.Is(err, pool.ErrInDoubt):
		r, err = s.settlePut(ctx, w)
	}
	return r.version, r.start, err
}

// putInGroup sends a write with others of its kind, if it can. The errors are those of Grouper.Do.
func (s *store) putInGroup(ctx context.Context, w write) (receipt, error) {
	err := pool.ErrAlone
	switch {
	case w.isRelease() && s.groupsReleases():
		_, err = s.releaseGroups.Do(ctx, w.key, w)
	case w.isInsert() && s.groupsInserts():
		_, err = s.insertGroups.Do(ctx, w.key, w)
	}
	return receipt{version: w.version, start: w.created}, err
}

// putAlone sends a write in a statement of its own.
func (s *store) putAlone(ctx context.Context, w write) (receipt, error) {
	statement, args := s.sql.put(w)
	priority := s.priorityOf(ctx, w)
	var unknown bool // an earlier try may have changed the row
	start, err := trusted(ctx, s, priority, func(c pool.Session) (time.Time, error) {
		start := time.Now() // after the wait for a connection, so that it uses up none of the TTL
		rows, err := c.Exec(statement, args...)
		if !w.isInsert() && s.sql.putAccess.metLockedRow(err) {
			err = nil // as if it had skipped the row
		}
		switch {
		case err != nil:
			unknown = unknown || dberr.MayHaveWritten(err)
		case rows == 0 && unknown:
			err = errUnconfirmed
		case rows == 0:
			err = casbackend.ErrConflict
		}
		isMySQLInsert := w.isInsert() && !s.sql.postgres
		if isMySQLInsert && dberr.Classify(err) == sqlerr.RolledBack {
			s.createFloor(c)
		}
		return start, err
	})
	if priority == pool.Granting && errors.Is(err, casbackend.ErrConflict) {
		s.lostRace.Add(w.ID)
	}
	return receipt{version: w.version, start: start}, s.explain(err)
}

// createFloor gives the floor a row with token 0, which means the same as none. It leaves an existing
// row as it is.
//
// An insert reads the floor with a shared lock. While that row is missing, InnoDB locks the gap in its
// place, and inserts into that gap keep deadlocking. Creating the row at Open would not be enough,
// because the table can be emptied later. mariaDBGrant needs the row too.
func (s *store) createFloor(c pool.Session) {
	_, _ = c.Exec(s.sql.raiseFloor, 0, 0) // if it fails, the next deadlock leads here again
}

// put returns the statement for a write, and its arguments.
func (s *statements) put(w write) (string, []any) {
	key := []byte(w.key)
	version := string(w.version)
	holder := []byte(w.Holder)
	token := int64(w.Token)
	ttl := int64(w.TTL)
	if w.isInsert() {
		return s.insert, []any{key, version, w.ID, holder, token, ttl, token}
	}
	set := []any{version, w.ID, holder, token, ttl}
	row := []any{key, string(w.old)}
	return s.update, s.putAccess.updateArgs(set, row)
}

var errUnconfirmed = backend.Unavailable(fmt.Errorf("%w: the connection broke during a write, which may have taken effect", casbackend.ErrTransient))
