package compat

import (
	"net"
	"sync"
	"testing"
	"time"
)

// A relay stands between one process and its server, and can fail as the server would.
type relay struct {
	addr string

	mu          sync.Mutex
	conns       []net.Conn
	refuseUntil time.Time
	pauseUntil  time.Time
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
	buffer := make([]byte, 16<<10)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		r.mu.Lock()
		paused := time.Until(r.pauseUntil)
		r.mu.Unlock()
		time.Sleep(paused)
		_, _ = to.Write(buffer[:n]) // the other pump notices a closed connection
	}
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
