package checks

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/json"
	"maps"
	"net"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker/casbackend"
)

// kvRequest is one line that a kvStore sends to a kvServer.
type kvRequest struct {
	Op      string // "get", "put", "list", "watch", "time", or "ping", which gets no reply
	Key     string
	Old     casbackend.Version
	Force   bool // put without comparing versions
	Record  casbackend.Record
	Written time.Time // overrides the server's clock
}

type kvReply struct {
	Entry    casbackend.Entry
	Entries  []casbackend.Entry
	Conflict bool
}

// kvServer is a key-value server with compare-and-swap, on a real TCP port.
type kvServer struct {
	bug  storeBug
	addr string

	mu       sync.Mutex
	memory   map[string]casbackend.Entry
	disk     map[string]casbackend.Entry // what survives a crash
	revision int
	changed  map[string]chan struct{} // closed by the next write of the key
	conns    map[net.Conn]bool
}

func startKV(t *testing.T, bug storeBug) *kvServer {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := newKV(bug)
	s.addr = listener.Addr().String()
	var running sync.WaitGroup
	running.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			running.Go(func() { s.serve(t.Context(), conn) })
		}
	})
	t.Cleanup(func() {
		_ = listener.Close()
		running.Wait()
	})
	return s
}

func newKV(bug storeBug) *kvServer {
	return &kvServer{
		bug: bug, memory: make(map[string]casbackend.Entry), disk: make(map[string]casbackend.Entry),
		changed: make(map[string]chan struct{}), conns: make(map[net.Conn]bool),
	}
}

func (s *kvServer) serve(ctx context.Context, conn net.Conn) {
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	s.mu.Lock()
	s.conns[conn] = true
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.conns, conn)
		_ = conn.Close()
	}()
	requests, replies := json.NewDecoder(bufio.NewReader(conn)), json.NewEncoder(conn)
	for {
		var req kvRequest
		if requests.Decode(&req) != nil || req.Op != "ping" && replies.Encode(s.apply(ctx, req)) != nil {
			return
		}
	}
}

func (s *kvServer) apply(ctx context.Context, req kvRequest) (reply kvReply) {
	if req.Op == "watch" {
		reply.Conflict = s.watch(ctx, req.Key, req.Old)
		return reply
	}
	if s.bug == slowWrites && req.Op == "put" {
		time.Sleep(150 * time.Millisecond)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now().Round(0)
	if s.bug == expiresRecords && now.Sub(s.memory[req.Key].Written) > recordLifetime {
		delete(s.memory, req.Key)
	}
	switch reply.Entry = s.memory[req.Key]; req.Op {
	case "put":
		if reply.Conflict = !s.matches(reply.Entry.Version, req.Old) && !req.Force; !reply.Conflict {
			reply.Entry = s.write(req, now)
		}
	case "list":
		for _, e := range s.memory {
			if e.Now = now; e.TTL > 0 {
				reply.Entries = append(reply.Entries, e)
			}
		}
	}
	reply.Entry.Now = now
	return reply
}

func (s *kvServer) matches(stored, old casbackend.Version) bool {
	if s.bug == comparesContent {
		a, _, _ := strings.Cut(string(stored), "\n")
		b, _, _ := strings.Cut(string(old), "\n")
		return a == b
	}
	return stored == old
}

// write stores a record. The caller holds s.mu.
func (s *kvServer) write(req kvRequest, now time.Time) casbackend.Entry {
	old := s.memory[req.Key]
	e := casbackend.Entry{Record: req.Record, Key: req.Key, Version: casbackend.Version(rand.Text()), Written: now}
	s.revision++
	switch s.bug {
	case driftMargin:
		e.Written = now.Add(2 * time.Second)
	case roundsWritten:
		e.Written = now.Truncate(time.Second).Add(time.Second)
	case writtenByClient:
		e.Written = req.Written
	case globalRevisions:
		e.Version = casbackend.Version(strconv.Itoa(s.revision))
	case countedVersions:
		n, _ := strconv.Atoi(string(old.Version))
		e.Version = casbackend.Version(strconv.Itoa(n + 1))
	case comparesContent:
		content, _ := json.Marshal(req.Record)
		e.Version = casbackend.Version(content) + "\n" + e.Version
	case wholeSecondTTL:
		if e.TTL > time.Second {
			e.TTL = e.TTL.Truncate(time.Second)
		}
	}
	s.memory[req.Key] = e
	switch {
	case s.bug == losesWrites, s.bug == losesRenewals && old.Record == e.Record:
	case s.bug == losesUpdates && old.Version != "":
	default:
		s.disk[req.Key] = e
	}
	if changed := s.changed[req.Key]; changed != nil {
		close(changed)
		delete(s.changed, req.Key)
	}
	return e
}

// watch reports whether the key's version differs from seen within a second.
func (s *kvServer) watch(ctx context.Context, key string, seen casbackend.Version) bool {
	s.mu.Lock()
	if s.changed[key] == nil {
		s.changed[key] = make(chan struct{})
	}
	changed, differs := s.changed[key], s.memory[key].Version != seen
	s.mu.Unlock()
	if differs {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	select {
	case <-changed:
		return true
	case <-ctx.Done():
		return false
	}
}

func (s *kvServer) crash(context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn := range s.conns {
		_ = conn.Close()
	}
	s.memory = maps.Clone(s.disk)
	return nil
}

func (s *kvServer) wipe(ctx context.Context) error {
	s.mu.Lock()
	clear(s.disk)
	s.revision = 0
	s.mu.Unlock()
	return s.crash(ctx)
}
