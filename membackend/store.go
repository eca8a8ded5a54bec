package membackend

import (
	"slices"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// Store is an in-memory lock server. Create one with [NewStore]. It is safe for concurrent use.
type Store struct {
	mu          sync.Mutex
	lastToken   uint64 // shared by all keys, so that a free key needs no state
	keys        map[string]*key
	records     map[string]locker.Record
	finished    backend.Finished
	transferred backend.Finished // requests whose lease has gone to another
	down        bool             // see SetAvailable
}

// key is the state of a held key. A free key has no waiters, and is not in Store.keys.
type key struct {
	holders []*grant  // one writer, or readers in order of arrival
	waiting []*waiter // in order of arrival
}

type grant struct {
	store  *Store
	lease  locker.Lease
	shared bool
	since  time.Time
	until  time.Time
	expiry *time.Timer
	lost   func(locker.Reason)
}

type waiter struct {
	req     locker.Request
	granted chan locker.Lease // buffered; closed when the request leaves the queue
}

// NewStore returns an empty Store.
func NewStore() *Store {
	return &Store{keys: make(map[string]*key), records: make(map[string]locker.Record)}
}

// grant makes req a holder of its key. The caller holds s.mu.
func (s *Store) grant(req locker.Request) locker.Lease {
	s.lastToken++
	now := time.Now()
	g := &grant{store: s, shared: req.Shared, since: now, until: now.Add(req.TTL), lost: req.Lost}
	g.lease = locker.Lease{Key: req.Key, ID: req.ID, Holder: req.Holder, Token: s.lastToken, TTL: req.TTL, Start: now, State: g}
	g.expiry = time.AfterFunc(req.TTL, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.live(req.Key)
	})
	k := s.keys[req.Key]
	if k == nil {
		k = new(key)
		s.keys[req.Key] = k
	}
	k.holders = append(k.holders, g)
	return g.lease
}

// live expires the key's leases that are due. It returns the key's state, or nil if the key is
// free. The caller holds s.mu.
func (s *Store) live(name string) *key {
	if k := s.keys[name]; k != nil {
		now := time.Now()
		s.free(name, k, func(g *grant) bool { return !now.Before(g.until) })
	}
	return s.keys[name]
}

// free ends the grants that match, hands the key on, and returns those grants. The caller holds
// s.mu.
func (s *Store) free(name string, k *key, match func(*grant) bool) (ended []*grant) {
	k.holders = slices.DeleteFunc(k.holders, func(g *grant) bool {
		if !match(g) {
			return false
		}
		g.expiry.Stop()
		ended = append(ended, g)
		return true
	})
	s.handOff(name, k)
	return ended
}

// handOff grants the key to the waiters at the front of the queue that it admits, and forgets the
// key if it is free. The caller holds s.mu.
func (s *Store) handOff(name string, k *key) {
	for len(k.waiting) > 0 && k.admits(k.waiting[0].req) {
		next := k.waiting[0]
		k.waiting = k.waiting[1:]
		next.granted <- s.grant(next.req)
		close(next.granted)
	}
	if len(k.holders) == 0 {
		delete(s.keys, name)
	}
}

// admits reports whether req is compatible with the current holders.
func (k *key) admits(req locker.Request) bool {
	return len(k.holders) == 0 || req.Shared && k.holders[0].shared
}

// holder returns the grant with the given ID, or nil. k is nil if the key is free.
func (k *key) holder(id string) *grant {
	if k == nil {
		return nil
	}
	for _, g := range k.holders {
		if g.lease.ID == id {
			return g
		}
	}
	return nil
}
