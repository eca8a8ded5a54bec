package checks

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/locker/locker"
)

// The limits of a queueServer are those of ZooKeeper with its default settings.
const (
	maxSession   = 40 * time.Second
	keyRetention = time.Minute // of a key that has no entries
)

// queueLatency is how long the server takes for a request, so that calls overlap on a fake clock.
const queueLatency = 2 * time.Millisecond

// queueRequest is the one request of a connection to a queueServer.
type queueRequest struct {
	Op      string // "create", "touch", "watch" or "remove"
	Key, ID string
	Shared  bool
	Timeout time.Duration // of the session; for "watch", of the request
}

type queueReply struct {
	Token   uint64 // 0 if the request has no entry
	First   bool   // no conflicting entry is ahead of it
	Removed bool   // the entry was removed by this request or an earlier one, and did not expire
}

// queueEntry is a holder or a waiter. It lasts as long as its session.
type queueEntry struct {
	id      string
	shared  bool
	token   uint64
	expires time.Time
}

// queueKey is the queue of one key.
type queueKey struct {
	entries  []*queueEntry
	sequence uint64 // counts the entries that were created
	used     time.Time
}

// queueServer keeps a queue of entries for each key, like a ZooKeeper with ephemeral sequential
// nodes. Its connections are pipes, so it runs on a fake clock.
type queueServer struct {
	bug queueBug

	mu      sync.Mutex
	keys    map[string]*queueKey
	ended   map[string]bool // the IDs that can have no entry any more; true if it was removed
	last    uint64          // the number of the last request, from which tokens are taken
	changed chan struct{}   // closed when an entry is removed
}

func newQueueServer(bug queueBug) *queueServer {
	return &queueServer{bug: bug, keys: make(map[string]*queueKey), ended: make(map[string]bool), changed: make(chan struct{})}
}

// wipe restarts the server without its data.
func (s *queueServer) wipe(context.Context) error {
	time.Sleep(time.Second)
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.keys)
	clear(s.ended)
	s.last = 0
	s.notify()
	return nil
}

func (s *queueServer) serve(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var req queueRequest
	if json.NewDecoder(conn).Decode(&req) != nil {
		return
	}
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		_, _ = io.Copy(io.Discard, conn)
	}()
	time.Sleep(queueLatency)
	if req.Op == "watch" {
		s.watch(req, closed)
	}
	_ = json.NewEncoder(conn).Encode(s.apply(req)) // the client may be gone
}

// watch waits until the entry is first or gone, the request times out, or the connection is closed.
func (s *queueServer) watch(req queueRequest, closed <-chan struct{}) {
	timeout := time.After(req.Timeout)
	for {
		s.mu.Lock()
		reply, changed := s.key(req.Key).find(req.ID), s.changed
		s.mu.Unlock()
		if reply.First || reply.Token == 0 {
			return
		}
		select {
		case <-changed:
		case <-timeout:
			return
		case <-closed:
			return
		}
	}
}

func (s *queueServer) apply(req queueRequest) queueReply {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.last++
	k := s.key(req.Key)
	i := k.index(req.ID)
	_, ended := s.ended[req.ID]
	switch {
	case req.Op == "create" && i < 0 && !ended:
		e := &queueEntry{id: req.ID, shared: req.Shared, token: s.issue(k)}
		k.entries = append(k.entries, e)
		s.touch(k, e, req.Timeout)
	case req.Op == "touch" && i >= 0:
		s.touch(k, k.entries[i], req.Timeout)
	case req.Op == "remove" && i >= 0:
		s.end(k, req.ID, true)
	case req.Op == "remove" && !ended:
		s.ended[req.ID] = false
	}
	reply := k.find(req.ID)
	reply.Removed = s.ended[req.ID]
	return reply
}

// key returns the queue of a key. The server forgets a key that has been empty for keyRetention.
func (s *queueServer) key(name string) *queueKey {
	k := s.keys[name]
	if k == nil || len(k.entries) == 0 && time.Since(k.used) > keyRetention {
		k = &queueKey{used: time.Now()}
		s.keys[name] = k
	}
	return k
}

// issue returns the token of a new entry.
func (s *queueServer) issue(k *queueKey) uint64 {
	k.sequence++
	switch s.bug {
	case tokensCountRequests:
		return s.last
	case tokensCountPerKey:
		return k.sequence
	}
	s.last = max(s.last, uint64(time.Now().UnixMicro()))
	return s.last
}

// touch keeps the session of e alive for at least d. Like ZooKeeper, it lowers d in silence.
func (s *queueServer) touch(k *queueKey, e *queueEntry, d time.Duration) {
	d = min(d, maxSession)
	if time.Until(e.expires) >= d {
		return
	}
	e.expires = time.Now().Add(d)
	time.AfterFunc(d, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if time.Until(e.expires) <= 0 && k.index(e.id) >= 0 {
			s.end(k, e.id, false)
		}
	})
}

func (s *queueServer) end(k *queueKey, id string, removed bool) {
	k.entries = slices.DeleteFunc(k.entries, func(e *queueEntry) bool { return e.id == id })
	k.used = time.Now()
	s.ended[id] = removed
	s.notify()
}

func (s *queueServer) notify() {
	close(s.changed)
	s.changed = make(chan struct{})
}

// expire ends the session of a holder or a waiter.
func (s *queueServer) expire(_ context.Context, lease locker.Lease) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end(s.key(lease.Key), lease.ID, false)
	return nil
}

func (k *queueKey) index(id string) int {
	return slices.IndexFunc(k.entries, func(e *queueEntry) bool { return e.id == id })
}

func (k *queueKey) find(id string) queueReply {
	i := k.index(id)
	if i < 0 {
		return queueReply{}
	}
	own := k.entries[i]
	conflicts := func(e *queueEntry) bool { return !e.shared || !own.shared }
	return queueReply{Token: own.token, First: !slices.ContainsFunc(k.entries[:i], conflicts)}
}
