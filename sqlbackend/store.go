package sqlbackend

import (
	"context"
	"database/sql"
	"log/slog"
	"math/bits"
	"slices"
	"sync/atomic"
	"time"

	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

const (
	floorKey  = ""  // not a valid key; its row's token is the floor of casbackend.Deleter
	batchSize = 500 // rows per List page and per DELETE
)

// store implements casbackend's interfaces. Every statement is its own transaction.
type store struct {
	pool      *pool.Pool
	sql       statements
	records   recordSQL
	ownsDB    bool // see Options
	mayCreate bool // tables
	logger    *slog.Logger

	recordsChecked atomic.Bool // by checkRecordsKey

	grants     grants
	durability durability
	lostRace   backend.Finished // the requests whose grant has met a conflict
	contended  contendedKeys

	grantGroups   *pool.Grouper[backend.Grant, grantReply]
	releaseGroups *pool.Grouper[write, struct{}]
	readGroups    *pool.Grouper[string, casbackend.Entry]
	insertGroups  *pool.Grouper[write, struct{}]
	renewalGroups *pool.Grouper[renewalBatch, []casbackend.Version]
}

var (
	_ casbackend.Lister  = (*store)(nil)
	_ casbackend.Renewer = (*store)(nil)
	_ casbackend.Deleter = (*store)(nil)
)

// Get reads the key's row, the floor's row and a constant row.
func (s *store) Get(ctx context.Context, key string) (casbackend.Entry, error) {
	e, err := s.get(ctx, key)
	if isHeld(e) {
		s.contended.prolong(key)
	}
	return e, err
}

func (s *store) get(ctx context.Context, key string) (casbackend.Entry, error) {
	if s.groupsReads() {
		if e, err := s.readGroups.Do(ctx, key, key); err == nil { // otherwise the read below finds the reason
			return e, nil
		}
	}
	entries, err := s.query(ctx, pool.Reading, s.sql.get, []byte(key))
	if len(entries) > 0 {
		s.grants.setClock(entries[0].Now)
	}
	return entryOf(key, entries), err
}

// entryOf finds a key in the result of getAll. If it has no row, the floor's row and the constant row
// supply the floor and the time.
func entryOf(key string, entries []casbackend.Entry) casbackend.Entry {
	var missing casbackend.Entry
	for _, e := range entries {
		switch e.Key {
		case floorKey:
			missing.Token = max(missing.Token, e.Token)
			missing.Now = e.Now
		case key:
			return e
		}
	}
	return missing
}

// isHeld agrees with casbackend: a lease is held while its age is less than its TTL.
func isHeld(e casbackend.Entry) bool {
	age := max(0, e.Now.Sub(e.Written))
	return age < e.TTL
}

// tokens returns the token of each key's holder, or 0 if it has none.
func (s *store) tokens(ctx context.Context, keys []string) ([]uint64, error) {
	tokens := make([]uint64, len(keys))
	valid := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return backend.CheckKey(key) != nil })
	if len(valid) == 0 {
		return tokens, nil
	}
	args := make([]any, padded(len(valid)))
	for i := range args {
		args[i] = []byte(valid[i%len(valid)])
	}
	entries, err := s.query(ctx, pool.Reading, s.sql.read(len(args)), args...)
	if err != nil {
		return nil, err
	}
	held := make(map[string]uint64, len(entries))
	for _, e := range entries {
		if isHeld(e) {
			held[e.Key] = e.Token
		}
	}
	for i, key := range keys {
		tokens[i] = held[key]
	}
	return tokens, nil
}

// padded rounds n up to a power of two, so that a driver has few different statements to prepare.
func padded(n int) int { return 1 << bits.Len(uint(n-1)) }

func (s *store) List(ctx context.Context, cursor string) (page []casbackend.Entry, next string, err error) {
	page, err = s.query(ctx, pool.Reading, s.sql.list, []byte(cursor), batchSize)
	if len(page) == batchSize {
		next = page[batchSize-1].Key
	}
	return page, next, err
}

func (s *store) Expired(ctx context.Context, age time.Duration) ([]casbackend.Entry, error) {
	return s.query(ctx, pool.Collecting, s.sql.expired, age.Microseconds(), batchSize)
}

func (s *store) Delete(ctx context.Context, entries []casbackend.Entry, floor uint64) error {
	n := padded(len(entries))
	args := make([]any, 2*n)
	for i := range n {
		e := entries[i%len(entries)]
		args[i] = []byte(e.Key)
		args[n+i] = string(e.Version)
	}
	if err := s.exec(ctx, s.sql.raiseFloor, int64(floor), int64(floor)); err != nil {
		return err
	}
	// The row count does not show whether the statement was allowed to write.
	stored, err := s.Get(ctx, floorKey)
	if err != nil {
		return err
	}
	if stored.Token < floor {
		return nil // it was not, so the rows must stay
	}
	s.grants.barred(int64(floor))
	return s.exec(ctx, s.sql.delete(n), args...)
}

func (s *store) Close() error { return s.pool.Close() }

func (s *store) explain(err error) error { return explain(err, s.sql.table, s.sql.create) }

// trusted is like pool.Run, but first checks what a statement cannot check itself.
func trusted[T any](ctx context.Context, s *store, p pool.Priority, send func(pool.Session) (T, error)) (T, error) {
	return pool.Run(ctx, s.pool, p, func(c pool.Session) (zero T, _ error) {
		if err := verify(c, s.sql.before...); err != nil {
			return zero, err
		}
		return send(c)
	})
}

// exec executes an idempotent statement at the priority of the clean-up.
func (s *store) exec(ctx context.Context, statement string, args ...any) error {
	_, err := trusted(ctx, s, pool.Collecting, func(c pool.Session) (int64, error) { return c.Exec(statement, args...) })
	return s.explain(err)
}

func (s *store) query(ctx context.Context, p pool.Priority, statement string, args ...any) ([]casbackend.Entry, error) {
	entries, err := trusted(ctx, s, p, func(c pool.Session) ([]casbackend.Entry, error) { return queryEntries(c, statement, args...) })
	if err != nil {
		return nil, s.explain(err)
	}
	return entries, nil
}

// queryEntries executes a statement that selects {entry}.
func queryEntries(c pool.Session, statement string, args ...any) (entries []casbackend.Entry, err error) {
	err = c.Query(func(rows *sql.Rows) error {
		var e casbackend.Entry
		var written, now int64
		var state sessionState
		if err := rows.Scan(&e.Key, &e.Version, &e.ID, &e.Holder, &e.Token, &e.TTL, &written, &now, &state); err != nil {
			return err
		}
		e.Written = time.UnixMicro(written)
		e.Now = time.UnixMicro(now)
		entries = append(entries, e)
		return state.err()
	}, statement, args...)
	return entries, err
}
