package redisbackend_test

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
	"github.com/locker/locker/redisbackend"
)

// awaitNoVotes waits until the servers have no vote for any of the leases. A vote that nobody
// releases outlasts the wait.
func awaitNoVotes(t *testing.T, servers []*servertest.Server, leases []locker.Lease) {
	t.Helper()
	for _, server := range servers {
		l := open(t, server.URL)
		for _, lease := range leases {
			eventually(t, "the vote is released", func() bool {
				holding, err := l.Inspect(t.Context(), lease.Key)
				return err == nil && holding.Token == 0
			})
		}
	}
}

// Servers that resume after a hang must not keep votes for locks that were released meanwhile.
func TestRedlockAfterAHang(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, hang := range []time.Duration{2 * time.Second, 6 * time.Second} {
		t.Run(hang.String(), func(t *testing.T) {
			t.Parallel()
			group := servertest.RedisServers(t, 5)
			l, other := redlock(t, group, "durable=true"), openRedlock(t, group.URL+"?durable=true")
			release(t, l, acquire(t, l, try("first")))
			rest(t.Context(), 300*time.Millisecond) // all know the scripts
			for _, m := range group.Members[3:] {
				if err := m.Pause(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			var leases []locker.Lease
			for i := range 5 { // more than there are connections
				leases = append(leases, acquire(t, l, try(fmt.Sprint(i))))
			}
			for _, lease := range leases {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second) // as a Client has
				if err := l.Release(ctx, lease); err != nil {
					t.Error(err)
				}
				cancel()
			}
			rest(t.Context(), hang)
			for _, m := range group.Members[3:] {
				if err := m.Resume(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			rest(t.Context(), 300*time.Millisecond) // for the late votes to arrive
			awaitNoVotes(t, group.Members[3:], leases)
			if err := group.Members[0].Kill(t.Context()); err != nil {
				t.Fatal(err)
			}
			for _, lease := range leases {
				if _, err := other.Acquire(t.Context(), try(lease.Key)); err != nil {
					t.Errorf("a lock that nobody holds: %v", err)
				}
			}
		})
	}
}

// stalling is a network that delays requests, and on which dials soon time out.
type stalling struct {
	mu    sync.Mutex
	stall chan struct{} // nil: it works
	late  []func()
}

func (s *stalling) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	s.mu.Lock()
	stall := s.stall
	s.mu.Unlock()
	if stall != nil {
		select {
		case <-stall:
		case <-time.After(300 * time.Millisecond):
			return nil, context.DeadlineExceeded
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	return stalled{conn, s}, err
}

type stalled struct {
	net.Conn
	link *stalling
}

func (c stalled) Write(p []byte) (int, error) {
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	if c.link.stall == nil {
		return c.Conn.Write(p)
	}
	own := bytes.Clone(p)
	c.link.late = append(c.link.late, func() { _, _ = c.Conn.Write(own) })
	return len(p), nil
}

func (c stalled) Close() error { // comes late, too
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	if c.link.stall == nil {
		return c.Conn.Close()
	}
	c.link.late = append(c.link.late, func() { _ = c.Conn.Close() })
	return nil
}

// A release needs a new connection, which it gets only after the vote request has arrived.
func TestRedlockReleaseOverABadLink(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.RedisServers(t, 3)
	var link stalling
	redistest.Remember(t, group, redisbackend.DefaultPrefix)
	l := openRedlockConfig(t, group.URL+"?durable=true", locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		if addr == group.Members[2].Addr {
			return link.dial(ctx, network, addr)
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	}})
	other := openRedlock(t, group.URL+"?durable=true")
	release(t, l, acquire(t, l, try("first")))
	rest(t.Context(), 300*time.Millisecond) // all know the scripts
	link.mu.Lock()
	link.stall = make(chan struct{})
	link.mu.Unlock()
	leases := []locker.Lease{acquire(t, l, try("a")), acquire(t, l, try("b"))} // as many as there are connections
	for _, lease := range leases {
		release(t, l, lease)
	}
	rest(t.Context(), time.Second)
	link.mu.Lock()
	close(link.stall)
	link.stall = nil
	for _, arrive := range link.late {
		arrive()
	}
	link.mu.Unlock()
	rest(t.Context(), 300*time.Millisecond) // for the late votes to arrive
	awaitNoVotes(t, group.Members[2:], leases)
	if err := group.Members[0].Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, lease := range leases {
		if _, err := other.Acquire(t.Context(), try(lease.Key)); err != nil {
			t.Errorf("a lock that nobody holds: %v", err)
		}
	}
}

// A loss that precedes the subscription is reported once the subscription works.
func TestRedlockTellsOfALossBeforeTheSubscription(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.RedisServers(t, 5)
	link := deafLink(t)
	other := redlock(t, group, "durable=true")
	loser := openRedlockConfig(t, group.URL+"?durable=true", locker.Config{Dial: link.DialContext})
	req := request("k")
	lost := make(chan locker.Reason, 2)
	req.Lost = func(reason locker.Reason) { lost <- reason }
	lease := acquire(t, loser, req)
	if err := other.(locker.Breaker).Break(t.Context(), locker.Holding{Key: "k", Token: lease.Token}); err != nil {
		t.Fatal(err)
	}
	link.Reset()
	link.Heal()
	select {
	case <-lost:
	case <-time.After(5 * time.Second):
		t.Error("a loss is not told when the link is there")
	}
}
