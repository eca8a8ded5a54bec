package sqlbackend

import (
	"context"
	"crypto/rand"
	"database/sql"
	"time"

	"github.com/locker/locker/casbackend"
)

const (
	floorKey  = ""  // not a valid key; its row's token is the floor of casbackend.Deleter
	batchSize = 500 // rows per List page and per DELETE
)

// store implements casbackend's interfaces. Every statement is its own transaction.
type store struct {
	db     *sql.DB
	sql    statements
	ownsDB bool
}

var (
	_ casbackend.Lister  = (*store)(nil)
	_ casbackend.Deleter = (*store)(nil)
)

func (s *store) Get(ctx context.Context, key string) (casbackend.Entry, error) {
	entries, err := s.query(ctx, s.sql.get, []byte(key))
	var missing casbackend.Entry
	for _, e := range entries {
		if e.Key != floorKey {
			return e, nil
		}
		missing.Token, missing.Now = max(missing.Token, e.Token), e.Now
	}
	return missing, err
}

func (s *store) Put(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	version, holder, token, ttl := rand.Text(), []byte(rec.Holder), int64(rec.Token), int64(rec.TTL)
	var written bool
	var err error
	if old == "" {
		written, err = s.swap(ctx, s.sql.insert, []byte(key), version, rec.ID, holder, token, ttl, token)
	} else {
		written, err = s.swap(ctx, s.sql.update, version, rec.ID, holder, token, ttl, []byte(key), string(old))
	}
	if err == nil && !written {
		err = casbackend.ErrConflict
	}
	return casbackend.Version(version), err
}

func (s *store) List(ctx context.Context, cursor string) (page []casbackend.Entry, next string, err error) {
	page, err = s.query(ctx, s.sql.list, []byte(cursor), batchSize)
	if len(page) == batchSize {
		next = page[batchSize-1].Key
	}
	return page, next, err
}

func (s *store) Expired(ctx context.Context, age time.Duration) ([]casbackend.Entry, error) {
	return s.query(ctx, s.sql.expired, age.Microseconds(), batchSize)
}

func (s *store) Delete(ctx context.Context, entries []casbackend.Entry, floor uint64) error {
	if err := s.exec(ctx, s.sql.raiseFloor, int64(floor), int64(floor)); err != nil {
		return err
	}
	args := make([]any, 2*len(entries))
	for i, e := range entries {
		args[i], args[len(entries)+i] = []byte(e.Key), string(e.Version)
	}
	return s.exec(ctx, s.sql.delete(len(entries)), args...)
}

func (s *store) Close() error {
	if s.ownsDB {
		return s.db.Close()
	}
	return nil
}
