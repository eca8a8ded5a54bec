//go:build !locker_portable

package pgbackend_test

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// newestSocket is an application's dialer that remembers its last connection.
type newestSocket struct{ atomic.Pointer[net.TCPConn] }

func (s *newestSocket) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if tcp, ok := conn.(*net.TCPConn); ok {
		s.Store(tcp)
	}
	return conn, err
}

// longestPause returns the socket's TCP_RTO_MAX_MS.
func (s *newestSocket) longestPause(t *testing.T) time.Duration {
	t.Helper()
	const tcpRTOMaxMS = 44
	raw, err := s.Load().SyscallConn()
	servertest.Must(t, err)
	var ms int
	servertest.Must(t, raw.Control(func(fd uintptr) {
		ms, err = syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpRTOMaxMS)
	}))
	if err != nil {
		t.Skipf("the kernel lacks TCP_RTO_MAX_MS: %v", err)
	}
	return time.Duration(ms) * time.Millisecond
}

func TestBackoffFollowsTheLongestTTL(t *testing.T) {
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true, TLS: true})
	for _, mode := range []string{"disable", "require"} {
		var socket newestSocket
		rawURL := "postgres://postgres@" + server.Addr + "/postgres?sslmode=" + mode + "&prefix=" + mode + oneSession
		l := openConfig(t, rawURL, locker.Config{Dial: socket.dial})
		original := socket.longestPause(t)
		acquire(t, l, withTTL(request("short"), timeout))
		if got := socket.longestPause(t); got > timeout/2 {
			t.Errorf("sslmode=%s: with a TTL of %v, TCP pauses for up to %v", mode, timeout, got)
		}
		acquire(t, l, withTTL(request("long"), 10*time.Hour))
		acquire(t, l, withTTL(request("short again"), timeout))
		if got := socket.longestPause(t); got != original {
			t.Errorf("sslmode=%s: a cap of %v instead of %v ends a long lock's connection sooner", mode, got, original)
		}
	}
}
