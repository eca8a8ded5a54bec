package storetest

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/conformance"
)

type message struct {
	Op, Cursor string
	Entry      casbackend.Entry
	Entries    []casbackend.Entry
	Versions   []casbackend.Version
	Age        time.Duration
	Floor      uint64
	Conflict   bool
}

// server is a key-value server with at most one planted bug.
type server struct {
	bug, addr string

	mu       sync.Mutex
	entries  map[string]casbackend.Entry
	floor    uint64
	revision int
}

func newHarness(t *testing.T, bug string) Harness {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	s := &server{bug: bug, addr: listener.Addr().String(), entries: map[string]casbackend.Entry{}}
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				for in, m := json.NewDecoder(conn), (message{}); in.Decode(&m) == nil; m = (message{}) {
					_ = json.NewEncoder(conn).Encode(s.apply(m))
				}
			}()
		}
	}()
	wipe := func(context.Context) error { s.apply(message{Op: "wipe"}); return nil }
	h := Harness{
		Open: func(_ context.Context, network *conformance.Network) (casbackend.Store, error) {
			client := &store{bug: bug, addr: s.addr, network: network, idle: make(chan net.Conn, 8)}
			if bug == coarseButCorrect || bug == "the coarse clock stands still" || bug == "Written is too early" {
				return coarseStore{client}, nil
			}
			return client, nil
		},
		Crash: func(context.Context) error { return nil },
		Wipe:  wipe,
	}
	if bug == "writes are not durable" {
		h.Crash = wipe
	}
	return h
}

func (s *server) now() time.Time {
	now := time.Now().Add(time.Hour)
	switch s.bug {
	case "the clock counts seconds":
		return now.Truncate(time.Second)
	case "the coarse clock stands still":
		return time.Unix(1e9, 0)
	case "the clock counts hundredths", coarseButCorrect:
		return now.Truncate(10 * time.Millisecond)
	case "the clock is the client's, before the request", "the clock is the client's, after the reply", "Written is the client's":
		return time.Now()
	}
	return now.Truncate(time.Millisecond)
}

func (s *server) name(key string) string {
	switch s.bug {
	case "keys ignore case":
		return strings.ToLower(key)
	case "slashes are escaped but percent signs are not":
		return strings.ReplaceAll(key, "/", "%2F")
	case "keys are truncated":
		return key[:min(len(key), 255)]
	}
	return key
}

func (s *server) get(key string) casbackend.Entry {
	e, ok := s.entries[s.name(key)]
	if s.bug == "records expire" && s.now().Sub(e.Written) > e.TTL+time.Second {
		e = casbackend.Entry{}
	}
	if !ok && s.bug != "Get omits the floor" {
		e.Token = s.floor
	}
	if ok || s.bug != "a missing key has no time" {
		e.Now = s.now()
	}
	return e
}

func (s *server) put(e casbackend.Entry) casbackend.Version {
	s.revision++
	previous, _ := strconv.Atoi(string(s.entries[e.Key].Version))
	e.Version = casbackend.Version(rand.Text())
	if s.bug != "Written is the client's" {
		e.Written = s.now()
	}
	switch s.bug {
	case "the version is a hash of the record":
		e.Version = casbackend.Version(fmt.Sprint(e.Record))
	case "the version counts the key's writes":
		e.Version = casbackend.Version(strconv.Itoa(previous + 1))
	case "the version counts the store's writes":
		e.Version = casbackend.Version(strconv.Itoa(s.revision))
	case "labels end at NUL":
		e.Holder, _, _ = strings.Cut(e.Holder, "\x00")
	case "tokens have 14 digits":
		e.Token -= e.Token % 100
	case "the TTL is rounded down":
		e.TTL = e.TTL.Truncate(time.Second)
	case "Written is too early":
		e.Written = e.Written.Add(-time.Minute)
	case "Written is in seconds":
		e.Written = e.Written.Truncate(time.Second)
	}
	s.entries[s.name(e.Key)] = e
	return e.Version
}

func (s *server) mayPut(e casbackend.Entry) bool {
	stored := s.get(e.Key)
	switch {
	case s.bug == "a create overwrites" && e.Version == "",
		s.bug == "an update creates" && stored.Version == "",
		s.bug == "an update ignores the version" && e.Version != "" && stored.Version != "":
		return true
	case e.Token <= s.floor && (e.Version == "" && s.bug != "a create ignores the floor" || s.bug == "the floor applies to updates"):
		return false
	}
	return stored.Version == e.Version
}

func (s *server) renew(e casbackend.Entry) casbackend.Version {
	stored := s.get(e.Key)
	switch {
	case stored.ID != e.ID && s.bug != "Renew ignores the ID",
		stored.Token != e.Token && s.bug != "Renew ignores the token",
		stored.TTL != e.TTL && s.bug != "Renew ignores the TTL",
		stored.Now.Sub(stored.Written) >= stored.TTL && s.bug != "Renew revives a record":
		if s.bug == "Renew reports every record" {
			return "renewed"
		}
		return ""
	}
	version := s.put(stored)
	if s.bug == "Renew moves the time back" {
		stored.Version, stored.Written = version, stored.Written.Add(-time.Second)
		s.entries[e.Key] = stored
	}
	return version
}

// mixUp plants the bug of a condition such as "ttl IN (...)", which any entry of the batch can meet.
func (s *server) mixUp(e casbackend.Entry, batch []casbackend.Entry) casbackend.Entry {
	for _, other := range batch {
		if s.bug == "Renew accepts any TTL of the batch" && other.TTL == s.get(e.Key).TTL {
			e.TTL = other.TTL
		}
	}
	return e
}

func (s *server) apply(m message) (reply message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch m.Op {
	case "get":
		reply.Entry = s.get(m.Entry.Key)
	case "put", "set":
		if reply.Conflict = m.Op == "put" && !s.mayPut(m.Entry); !reply.Conflict {
			reply.Entry.Version = s.put(m.Entry)
		}
	case "renew":
		for _, e := range m.Entries {
			reply.Versions = append(reply.Versions, s.renew(s.mixUp(e, m.Entries)))
		}
	case "list":
		for _, key := range slices.Sorted(maps.Keys(s.entries)) {
			if key > m.Cursor && len(reply.Entries) < 20 {
				reply.Entries, reply.Cursor = append(reply.Entries, s.get(key)), key
			}
		}
	case "expired":
		for key := range s.entries {
			if e := s.get(key); e.Now.Sub(e.Written) > e.TTL+m.Age || s.bug == "Expired ignores the TTL" && e.Now.Sub(e.Written) > m.Age {
				reply.Entries = append(reply.Entries, e)
			}
		}
	case "floor":
		if m.Floor > s.floor || s.bug == "the floor can fall" {
			s.floor = m.Floor
		}
	case "delete":
		for _, e := range m.Entries {
			if s.entries[e.Key].Version == e.Version || s.bug == "Delete ignores the version" || s.bug == "Prune ignores the version" {
				delete(s.entries, e.Key)
			}
		}
	case "wipe":
		s.entries, s.floor, s.revision = map[string]casbackend.Entry{}, 0, 0
	}
	return reply
}

// store is the server's client. It implements every optional interface but CoarseClock.
type store struct {
	bug, addr string
	network   *conformance.Network
	idle      chan net.Conn
	cache     sync.Map
}

func (s *store) call(ctx context.Context, m message) (reply message, err error) {
	var conn net.Conn
	select {
	case conn = <-s.idle:
	default:
		dial := ctx
		if s.bug == "connecting ignores the context" {
			dial = context.WithoutCancel(ctx)
		}
		if conn, err = s.network.DialContext(dial, "tcp", s.addr); err != nil {
			return reply, err
		}
	}
	stop := func() bool { return true }
	if _, ok := ctx.Deadline(); ok || s.bug != "only deadlines are honored" {
		stop = context.AfterFunc(ctx, func() { _ = conn.Close() })
	}
	if err = json.NewEncoder(conn).Encode(m); err == nil {
		err = json.NewDecoder(conn).Decode(&reply)
	}
	if stop() && err == nil {
		s.idle <- conn
	}
	return reply, err
}

func (s *store) Get(ctx context.Context, key string) (casbackend.Entry, error) {
	start := time.Now()
	reply, err := s.call(ctx, message{Op: "get", Entry: casbackend.Entry{Key: key}})
	switch s.bug {
	case "reads are cached":
		cached, _ := s.cache.LoadOrStore(key, reply.Entry)
		return cached.(casbackend.Entry), err
	case "the clock is the client's, before the request":
		reply.Entry.Now = start
	case "the clock is the client's, after the reply":
		reply.Entry.Now = time.Now()
	case "a failed read is a missing record":
		err = nil
	}
	return reply.Entry, err
}

func (s *store) Put(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	m := message{Op: "put", Entry: casbackend.Entry{Key: key, Version: old, Record: rec, Written: time.Now()}}
	if s.bug == "Put reads and then writes" {
		if e, err := s.Get(ctx, key); err == nil && e.Version == old {
			m.Op = "set"
		}
	}
	reply, err := s.call(ctx, m)
	switch {
	case s.bug == "Put returns no version":
		reply.Entry.Version = ""
	case err != nil && s.bug == "Put is repeated":
		reply, err = s.call(ctx, m)
	case err != nil && s.bug == "a failed Put is a success":
		return "assumed", nil
	}
	if reply.Conflict {
		err = casbackend.ErrConflict
	}
	return reply.Entry.Version, err
}

func (s *store) Watch(ctx context.Context, key string, seen casbackend.Version) error {
	for first := true; s.bug != "Watch does not wait"; first = false {
		e, err := s.Get(ctx, key)
		if first && s.bug == "Watch reports only later changes" {
			seen = e.Version
		}
		if err != nil || e.Version != seen {
			return err
		}
		sleep(ctx, 10*time.Millisecond)
	}
	return nil
}

func (s *store) Stream(ctx context.Context, key string, seen casbackend.Version, changed func(casbackend.Version, casbackend.Record)) error {
	for first := true; ; first = false {
		e, err := s.Get(ctx, key)
		if err != nil {
			return err
		}
		if e.Version != seen && (!first || s.bug != "Stream reports only later writes") {
			if changed(e.Version, e.Record); s.bug == "Stream ends after one write" {
				return nil
			}
		}
		seen = e.Version
		sleep(ctx, 10*time.Millisecond)
	}
}

func (s *store) List(ctx context.Context, cursor string) ([]casbackend.Entry, string, error) {
	if s.bug == "List ignores the cursor" {
		cursor = ""
	}
	reply, err := s.call(ctx, message{Op: "list", Cursor: cursor})
	if s.bug == "List stops after one page" {
		reply.Cursor = ""
	}
	return reply.Entries, reply.Cursor, err
}

func (s *store) Renew(ctx context.Context, entries []casbackend.Entry) ([]casbackend.Version, error) {
	reply, err := s.call(ctx, message{Op: "renew", Entries: entries})
	return reply.Versions, err
}

func (s *store) Expired(ctx context.Context, age time.Duration) ([]casbackend.Entry, error) {
	if s.bug == "Expired ignores the age" {
		age = 0
	}
	reply, err := s.call(ctx, message{Op: "expired", Age: age})
	return reply.Entries, err
}

func (s *store) Delete(ctx context.Context, entries []casbackend.Entry, floor uint64) error {
	steps := []message{{Op: "floor", Floor: floor}, {Op: "delete", Entries: entries}}
	if s.bug == "the floor is raised last" {
		slices.Reverse(steps)
		s.network.Delay(500*time.Millisecond, 0) // so that a busy machine cannot hide the gap
	}
	_, err1 := s.call(ctx, steps[0])
	_, err2 := s.call(ctx, steps[1])
	return errors.Join(err1, err2)
}

func (s *store) Prune(ctx context.Context, key string, version casbackend.Version) error {
	if s.bug == "Prune does nothing" {
		return nil
	}
	_, err := s.call(ctx, message{Op: "delete", Entries: []casbackend.Entry{{Key: key, Version: version}}})
	return err
}

// coarseButCorrect selects a coarseStore without a bug.
const coarseButCorrect = "coarse"

type coarseStore struct{ *store }

func (coarseStore) ClockError() (resolution, skew time.Duration) { return 10 * time.Millisecond, 0 }
