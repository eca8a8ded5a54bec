package membackend

import (
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// Store is an in-memory lock server. Create one with [NewStore]. It is safe for concurrent use.
type Store struct {
	mu        sync.Mutex
	lastToken uint64 // shared by all keys, so that a free key needs no state
	keys      map[string]*key
	finished  backend.Finished
	down      bool // see SetAvailable
}

// key is the state of a held key. A free key has no waiters, and is not in Store.keys.
type key struct {
	holder  *grant
	waiting []*waiter // in order of arrival
}

type grant struct {
	store  *Store
	lease  locker.Lease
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
	return &Store{keys: make(map[string]*key)}
}

// grant makes req the holder of a free key. The caller holds s.mu.
func (s *Store) grant(req locker.Request) locker.Lease {
	s.lastToken++
	now := time.Now()
	g := &grant{store: s, since: now, until: now.Add(req.TTL), lost: req.Lost}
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
	k.holder = g
	return g.lease
}

// live expires the key's lease if it is due. It returns the key's state, or nil if the key is free.
// The caller holds s.mu.
func (s *Store) live(name string) *key {
	for k := s.keys[name]; k != nil; k = s.keys[name] {
		if time.Now().Before(k.holder.until) {
			return k
		}
		s.free(name, k)
	}
	return nil
}

// free ends the current grant and hands the key to the first waiter. The caller holds s.mu.
func (s *Store) free(name string, k *key) {
	k.holder.expiry.Stop()
	if len(k.waiting) == 0 {
		delete(s.keys, name)
		return
	}
	next := k.waiting[0]
	k.waiting = k.waiting[1:]
	next.granted <- s.grant(next.req)
	close(next.granted)
}
