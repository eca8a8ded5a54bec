package castest

import (
	"net"
	"net/rpc"
	"sync"
	"time"
)

// record is the stored state of one lock. Only clients interpret it.
type record struct {
	Owner   string // request ID; empty after a release
	Holder  string
	Token   uint64        // of the latest grant
	Expires time.Duration // on the store's clock
	Ended   []string      // the most recently released or withdrawn request IDs
}

// Request reads a key or, if Put is set, writes it.
type Request struct {
	Key     string
	Put     *record
	Version uint64 // the write succeeds only if the key has this version
	Force   bool   // write regardless of the version
}

// Reply is the state of a key after a request.
type Reply struct {
	Record  record
	Version uint64 // 0 if the key was never written
	Now     time.Duration
	Written bool
}

func (r Reply) held() bool { return r.Record.Owner != "" && r.Now < r.Record.Expires }

type entry struct {
	record  record
	version uint64
}

// Store is a key-value server with two operations: get and compare-and-swap.
type Store struct {
	started time.Time

	mu      sync.Mutex
	entries map[string]entry
}

// NewStore returns an empty store.
func NewStore() *Store {
	return &Store{started: time.Now(), entries: make(map[string]entry)}
}

// Serve serves clients until the listener is closed and they have disconnected.
func (s *Store) Serve(listener net.Listener) error {
	server := rpc.NewServer()
	if err := server.Register(s); err != nil {
		return err
	}
	var conns sync.WaitGroup
	defer conns.Wait()
	for {
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		conns.Go(func() { server.ServeConn(conn) })
	}
}

// Apply executes one request. Clients call it through package rpc.
func (s *Store) Apply(req Request, r *Reply) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entries[req.Key]
	write := req.Put != nil && (req.Force || req.Version == e.version)
	if write {
		e = entry{record: *req.Put, version: e.version + 1}
		s.entries[req.Key] = e
	}
	*r = Reply{Record: e.record, Version: e.version, Now: time.Since(s.started), Written: write}
	return nil
}

// Expire ends the lease on key without telling its holder.
func (s *Store) Expire(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entries[key]
	e.record.Expires = 0
	e.version++
	s.entries[key] = e
}
