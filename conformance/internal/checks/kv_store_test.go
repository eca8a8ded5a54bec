package checks

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

const (
	kvPoolSize = 4
	kvTimeout  = 6 * time.Second // for one request, including a dial
)

// kvStore is a casbackend.Store on a kvServer. It is correct unless a bug is planted in it.
type kvStore struct {
	bug  storeBug
	addr string
	net  *Network

	pool    chan *kvConn // one element for each free place; nil if it has no connection
	open    context.Context
	close   context.CancelFunc
	running sync.WaitGroup
	cache   sync.Map
	broken  atomic.Bool // a connection has failed
}

type kvConn struct {
	net.Conn
	replies *json.Decoder
	stop    func() bool
}

func newKVStore(server *kvServer, net *Network) *kvStore {
	size := kvPoolSize
	if server.bug == unboundedPool {
		size = 1000
	}
	s := &kvStore{bug: server.bug, addr: server.addr, net: net, pool: make(chan *kvConn, size)}
	s.open, s.close = context.WithCancel(context.Background())
	for range size {
		s.pool <- nil
	}
	return s
}

func (s *kvStore) Get(ctx context.Context, key string) (casbackend.Entry, error) {
	if e, ok := s.cache.Load(key); ok {
		return e.(casbackend.Entry), nil
	}
	sent := time.Now()
	reply, err := s.call(ctx, kvRequest{Op: "get", Key: s.name(key)})
	switch {
	case s.bug == cachesReads && reply.Entry.TTL > 0:
		s.cache.Store(key, reply.Entry)
	case s.bug == nowAfterReply:
		reply.Entry.Now = time.Now()
	case s.bug == nowBeforeRequest:
		reply.Entry.Now = sent
	case s.bug == failedReadIsEmpty && err != nil && ctx.Err() == nil:
		return casbackend.Entry{Now: time.Now()}, nil
	case s.bug == failedReadIsAncient && err != nil && ctx.Err() == nil:
		for range kvPoolSize { // replaces the other broken connections
			_, _ = s.call(ctx, kvRequest{Op: "time"})
		}
		return casbackend.Entry{Now: time.Unix(1, 0)}, nil
	}
	return reply.Entry, err
}

func (s *kvStore) Put(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	req := kvRequest{Op: "put", Key: s.name(key), Old: old, Record: rec, Written: time.Now()}
	switch s.bug {
	case truncatesIDs:
		req.Record.ID = rec.ID[:min(len(rec.ID), 32)]
	case splitsLabels:
		req.Record.Holder, _, _ = strings.Cut(rec.Holder, "|")
	case comparesThenWrites:
		if e, err := s.Get(ctx, key); err != nil {
			return "", err
		} else if e.Version != old {
			return "", casbackend.ErrConflict
		}
		req.Force = true
	}
	reply, err := s.call(ctx, req)
	for i := 0; s.bug == retriesWrites && err != nil && i < kvPoolSize; i++ {
		reply, err = s.call(ctx, req)
	}
	if reply.Conflict || s.bug == failedWriteIsConflict && err != nil && ctx.Err() == nil {
		return "", casbackend.ErrConflict
	}
	return reply.Entry.Version, err
}

func (s *kvStore) List(ctx context.Context, _ string) ([]casbackend.Entry, string, error) {
	reply, err := s.call(ctx, kvRequest{Op: "list"})
	if s.bug == failedListIsEmpty && ctx.Err() == nil {
		err = nil
	}
	return reply.Entries, "", err
}

func (s *kvStore) Close() error {
	s.close()
	s.running.Wait()
	return nil
}

// name returns the name under which the server stores key.
func (s *kvStore) name(key string) string {
	switch s.bug {
	case escapesSpaces:
		return strings.ReplaceAll(key, " ", "%20")
	case replacesColons:
		return strings.ReplaceAll(key, ":", "_")
	case cleansPaths:
		return path.Dir(key+"/x") + key[len(key)-1:]
	}
	return key
}

// call sends a request on a pooled connection. An abandoned request keeps its place in the pool
// until the server replies, so that a stall opens no further connections.
func (s *kvStore) call(ctx context.Context, req kvRequest) (kvReply, error) {
	if ctx.Err() != nil {
		return kvReply{}, ctx.Err()
	}
	done := ctx.Done()
	if s.bug == ignoresCancel {
		timeout := 2 * time.Second
		if deadline, ok := ctx.Deadline(); ok {
			timeout = min(timeout, time.Until(deadline))
		}
		deaf, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		done = deaf.Done()
	}
	var conn *kvConn
	select {
	case conn = <-s.pool:
	case <-done:
		return kvReply{}, context.DeadlineExceeded
	}
	if s.bug == dialIgnoresCancel && conn == nil {
		deaf, cancel := context.WithTimeout(s.open, 2*time.Second)
		defer cancel()
		conn, _ = s.dial(deaf)
	}
	if s.bug == reusesAbandoned && conn != nil {
		reply, err := conn.exchangeUntil(ctx, req)
		if err != nil && ctx.Err() == nil {
			_ = conn.Close()
			conn = nil
		}
		s.pool <- conn
		return reply, err
	}
	var reply kvReply
	result := make(chan error, 1)
	s.running.Go(func() {
		conn, err := s.roundTrip(conn, req, &reply)
		s.pool <- conn
		result <- err
	})
	select {
	case err := <-result:
		if err != nil {
			return kvReply{}, fmt.Errorf("%w: %w", locker.ErrUnavailable, err)
		}
		return reply, nil
	case <-done:
		return kvReply{}, context.DeadlineExceeded // casbackend replaces it with the context's error
	}
}

// roundTrip returns the connection to put back into the pool.
func (s *kvStore) roundTrip(conn *kvConn, req kvRequest, reply *kvReply) (_ *kvConn, err error) {
	if s.bug == staysBroken && s.broken.Load() {
		return conn, net.ErrClosed
	}
	if conn == nil {
		ctx, cancel := context.WithTimeout(s.open, kvTimeout)
		defer cancel()
		if conn, err = s.dial(ctx); err != nil {
			return nil, err
		}
	}
	if s.bug != waitsForever {
		_ = conn.SetDeadline(time.Now().Add(kvTimeout))
	}
	if s.bug == twoRoundTrips {
		err = conn.exchange(kvRequest{Op: "time"}, new(kvReply))
	}
	if err == nil {
		err = conn.exchange(req, reply)
	}
	if err != nil {
		s.broken.Store(true)
		conn.stop()
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

func (c *kvConn) exchange(req kvRequest, reply *kvReply) error {
	if err := json.NewEncoder(c).Encode(req); err != nil {
		return err
	}
	return c.replies.Decode(reply)
}

// exchangeUntil stops reading when ctx is done, and leaves the reply on the connection.
func (c *kvConn) exchangeUntil(ctx context.Context, req kvRequest) (reply kvReply, err error) {
	_ = c.SetDeadline(time.Time{})
	defer context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Now()) })()
	if err = c.exchange(req, &reply); ctx.Err() != nil {
		c.replies = json.NewDecoder(c)
	}
	return reply, err
}

func (s *kvStore) dial(ctx context.Context) (*kvConn, error) {
	conn, err := s.net.Dial(ctx, s.addr)
	if err != nil {
		return nil, err
	}
	if s.bug == sendsPings {
		s.running.Go(func() { s.ping(conn) })
	}
	stop := context.AfterFunc(s.open, func() { _ = conn.Close() })
	return &kvConn{Conn: conn, replies: json.NewDecoder(conn), stop: stop}, nil
}

// ping sends keepalives until the connection fails.
func (s *kvStore) ping(conn net.Conn) {
	for sometimes(s.open, 700*time.Millisecond, 750*time.Millisecond) {
		if json.NewEncoder(conn).Encode(kvRequest{Op: "ping"}) != nil {
			return
		}
	}
}
