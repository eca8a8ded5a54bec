//go:build unix

package mutation

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
)

const (
	poolSize       = 4
	requestTimeout = 6 * time.Second // including a dial
)

// store is a casbackend.Store and Lister on a database.
type store struct {
	db   *database
	dial dialFunc
	pool chan net.Conn // one element for each free place; nil if it has no connection

	open    context.Context
	close   context.CancelFunc
	running sync.WaitGroup
}

func newStore(db *database, dial dialFunc) *store {
	s := &store{db: db, dial: dial, pool: make(chan net.Conn, poolSize)}
	s.open, s.close = context.WithCancel(context.Background())
	for range poolSize {
		s.pool <- nil
	}
	return s
}

func (s *store) Get(ctx context.Context, key string) (casbackend.Entry, error) {
	return send(ctx, s, key, func() casbackend.Entry { return s.db.get(key) })
}

func (s *store) Put(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	version, err := send(ctx, s, key, func() casbackend.Version { return s.db.put(key, old, rec) })
	if err == nil && version == "" {
		return "", casbackend.ErrConflict
	}
	return version, err
}

func (s *store) List(ctx context.Context, _ string) ([]casbackend.Entry, string, error) {
	held, err := send(ctx, s, "", func() []casbackend.Entry {
		return s.db.find(func(e casbackend.Entry) bool { return expiredFor(e) < 0 })
	})
	return held, "", err
}

func (s *store) Close() error {
	s.close()
	s.running.Wait()
	s.closeIdle()
	return nil
}

func (s *store) closeIdle() {
	for range poolSize {
		select {
		case conn := <-s.pool:
			if conn != nil {
				_ = conn.Close()
			}
			s.pool <- nil
		default:
			return
		}
	}
}

// send runs a request on the server. An abandoned request keeps its place in the pool until the
// server replies.
func send[T any](ctx context.Context, s *store, key string, request func() T) (none T, _ error) {
	if ctx.Err() != nil {
		return none, ctx.Err()
	}
	var conn net.Conn
	select {
	case conn = <-s.pool:
	case <-ctx.Done():
		return none, ctx.Err()
	}
	reply, done := make(chan T, 1), make(chan error, 1)
	line := s.db.prepare(key, func() { reply <- request() })
	s.running.Go(func() {
		conn, err := s.roundTrip(conn, line)
		if err != nil {
			s.closeIdle() // they have probably failed too
		}
		s.pool <- conn
		done <- err
	})
	select {
	case err := <-done:
		if err != nil {
			return none, fmt.Errorf("%w: %w: %w", locker.ErrUnavailable, casbackend.ErrTransient, err)
		}
		return <-reply, nil
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

// roundTrip returns the connection to put back into the pool.
func (s *store) roundTrip(conn net.Conn, line string) (_ net.Conn, err error) {
	ctx, cancel := context.WithTimeout(s.open, requestTimeout)
	defer cancel()
	if conn == nil {
		if conn, err = s.dial(ctx, "pipe", ""); err != nil {
			return nil, err
		}
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	if _, err = io.WriteString(conn, line); err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	if !stop() || err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

// renewingStore is a casbackend.Renewer, and has the method that Pruner and Deleter share.
type renewingStore struct{ *store }

func (s renewingStore) Renew(ctx context.Context, entries []casbackend.Entry) ([]casbackend.Version, error) {
	return send(ctx, s.store, entries[0].Key, func() []casbackend.Version {
		versions := make([]casbackend.Version, len(entries))
		for i, e := range entries {
			stored := s.db.get(e.Key)
			same := stored.ID == e.ID && stored.Token == e.Token && stored.TTL == e.TTL
			if same && expiredFor(stored) < 0 {
				versions[i] = s.db.put(e.Key, stored.Version, stored.Record)
			}
		}
		return versions
	})
}

func (s renewingStore) Expired(ctx context.Context, age time.Duration) ([]casbackend.Entry, error) {
	return send(ctx, s.store, "", func() []casbackend.Entry {
		return s.db.find(func(e casbackend.Entry) bool { return expiredFor(e) > age })
	})
}

// pruningStore is a casbackend.Pruner.
type pruningStore struct{ renewingStore }

func (s pruningStore) Prune(ctx context.Context, key string, version casbackend.Version) error {
	return s.exec(ctx, key, func() { s.db.remove(key, version) })
}

// exec sends a request that has no result.
func (s *store) exec(ctx context.Context, key string, request func()) error {
	_, err := send(ctx, s, key, func() struct{} {
		request()
		return struct{}{}
	})
	return err
}

// grantingStore is a casbackend.Deleter that grants in one step, as sqlbackend's stores do.
type grantingStore struct {
	renewingStore

	mu         sync.Mutex
	unanswered map[string]int // the Grants of each request ID that have had no reply
}

func newGrantingStore(s *store) casbackend.Store {
	return &grantingStore{renewingStore: renewingStore{s}, unanswered: make(map[string]int)}
}

func (s *grantingStore) Delete(ctx context.Context, entries []casbackend.Entry, floor uint64) error {
	return s.exec(ctx, "", func() {
		s.db.floor = max(s.db.floor, floor)
		for _, e := range entries {
			s.db.remove(e.Key, e.Version)
		}
	})
}

func (s *grantingStore) Grant(ctx context.Context, g backend.Grant) (casbackend.Entry, casbackend.Version, error) {
	if s.addUnanswered(g.ID, 0) > 0 { // like sqlbackend, which thereby has the earlier one barred
		return casbackend.Entry{}, "", casbackend.ErrTransient
	}
	s.addUnanswered(g.ID, 1)
	if g.Finished() {
		s.addUnanswered(g.ID, -1)
		return casbackend.Entry{}, "", errors.ErrUnsupported
	}
	type reply struct {
		seen    casbackend.Entry
		version casbackend.Version
	}
	r, err := send(ctx, s.store, g.Key, func() reply {
		seen := s.db.get(g.Key)
		if s.db.barred[g.ID] || expiredFor(seen) < 0 {
			return reply{seen: seen}
		}
		token := max(seen.Token+1, uint64(seen.Now.UnixMicro()))
		return reply{seen, s.db.put(g.Key, seen.Version, casbackend.Record{ID: g.ID, Holder: g.Holder, Token: token, TTL: g.TTL})}
	})
	if err == nil {
		s.addUnanswered(g.ID, -1)
	}
	return r.seen, r.version, err
}

func (s *grantingStore) Bar(ctx context.Context, g backend.Grant) error {
	if s.addUnanswered(g.ID, 0) == 0 {
		return nil
	}
	return s.exec(ctx, "", func() { s.db.barred[g.ID] = true })
}

// addUnanswered returns the new count.
func (s *grantingStore) addUnanswered(id string, delta int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unanswered[id] += delta
	return s.unanswered[id]
}
