package compat

import (
	"net"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker/internal/servertest"
)

// A relay stands between one process and its server, and can fail as the server would.
type relay struct {
	addr string

	mu          sync.Mutex
	conns       []net.Conn
	refuseUntil time.Time
	pauseUntil  time.Time
	lag         time.Duration // in each direction
}

func startRelay(t *testing.T, server string) *relay {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	r := &relay{addr: listener.Addr().String()}
	t.Cleanup(func() {
		_ = listener.Close()
		r.refuse(time.Hour)
	})
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := new(net.Dialer).DialContext(t.Context(), "tcp", server)
			if err != nil {
				_ = near.Close()
				continue
			}
			r.join(near, far)
		}
	}()
	return r
}

func (r *relay) join(near, far net.Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.conns = append(r.conns, near, far)
	if time.Now().Before(r.refuseUntil) {
		r.closeAll()
		return
	}
	go r.pump(near, far)
	go r.pump(far, near)
}

func (r *relay) pump(from, to net.Conn) {
	defer to.Close()
	servertest.Lag(from, r.delay, func(data []byte) {
		_, _ = to.Write(data) // the other pump notices a closed connection
	})
}

// delay returns how long the traffic that arrives now is held back.
func (r *relay) delay() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return max(r.lag, time.Until(r.pauseUntil))
}

// slow makes each round trip take d.
func (r *relay) slow(d time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lag = d / 2
}

// refuse closes all connections, and every new one for d.
func (r *relay) refuse(d time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.refuseUntil = time.Now().Add(d)
	r.closeAll()
}

// pause holds back all traffic for d.
func (r *relay) pause(d time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pauseUntil = time.Now().Add(d)
}

// closeAll requires r.mu.
func (r *relay) closeAll() {
	for _, conn := range r.conns {
		_ = conn.Close()
	}
	r.conns = nil
}
