package redisbackend_test

import (
	"context"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
	"github.com/locker/locker/redisbackend"
)

// refusable is a dialer that can refuse connections.
type refusable struct {
	mu      sync.Mutex
	refuses bool
	open    []net.Conn
}

func (r *refusable) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case err != nil:
		return nil, err
	case r.refuses:
		_ = conn.Close()
		return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
	}
	r.open = append(r.open, conn)
	return conn, nil
}

// refuse closes all connections and sets whether new ones are refused.
func (r *refusable) refuse(refuses bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.refuses = refuses
	for _, conn := range r.open {
		_ = conn.Close()
	}
	r.open = nil
}

// A server is used as soon as it is back, however many dials have failed.
func TestServersAreBack(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, url := range map[string]func(t *testing.T) string{
		"one server": func(t *testing.T) string {
			return servertest.Redis(t, servertest.RedisOptions{Private: true}).URL + "?pool_size=2"
		},
		"Sentinel": func(t *testing.T) string {
			return servertest.Sentinel(t, servertest.SentinelOptions{}).URL + "?pool_size=2"
		},
		"cluster": func(t *testing.T) string {
			return servertest.Cluster(t, servertest.ClusterOptions{}).URL + "?pool_size=2"
		},
		"Redlock": func(t *testing.T) string {
			group := servertest.RedisServers(t, 3)
			redistest.Remember(t, group, redisbackend.DefaultPrefix)
			return group.URL + "?pool_size=2"
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var way refusable
			l, err := locker.OpenLocker(t.Context(), url(t), locker.Config{Dial: way.dial})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = l.Close() })
			lease := acquire(t, l, try("k"))
			way.refuse(true)
			for range 6 {
				ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
				if _, err := l.Extend(ctx, lease); err == nil {
					t.Error("extended without a connection")
				}
				cancel()
			}
			way.refuse(false)
			if _, err := l.Extend(t.Context(), lease); err != nil { // Extend does not retry
				t.Errorf("extend by servers that can be reached again: %v", err)
			}
		})
	}
}
