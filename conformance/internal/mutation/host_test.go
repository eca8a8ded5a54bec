//go:build unix

package mutation

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/conformance/internal/checks"
)

// latency delays half of the requests, so that a loop of them cannot stop the fake clock. The others
// take no time, so that a server can see the same time twice.
const latency = 4 * time.Millisecond

// dialFunc is the signature of net.Dialer.DialContext.
type dialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// host runs a server on in-memory connections, and can pause and restart it.
type host struct {
	serve   func(*listener) // returns when the listener is closed
	serving sync.WaitGroup

	mu       sync.Mutex
	listener *listener
	running  chan struct{} // closed unless the host is paused
}

func startHost(t *testing.T, serve func(*listener)) *host {
	h := &host{serve: serve, running: make(chan struct{})}
	close(h.running)
	h.start()
	t.Cleanup(func() {
		h.stop()
		time.Sleep(time.Hour) // lets the server's goroutines end
	})
	return h
}

func (h *host) start() {
	l := &listener{accepted: make(chan net.Conn)}
	l.open, l.close = context.WithCancel(context.Background())
	h.mu.Lock()
	defer h.mu.Unlock()
	h.listener = l
	h.serving.Go(func() { h.serve(l) })
}

// stop kills the server, which closes its connections.
func (h *host) stop() {
	h.current().close()
	h.serving.Wait()
}

func (h *host) restart(context.Context) error {
	h.stop()
	time.Sleep(10 * latency)
	h.start()
	return nil
}

func (h *host) kill(context.Context) error {
	h.stop()
	return nil
}

func (h *host) revive(context.Context) error {
	h.start()
	return nil
}

func (h *host) pause(context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.running = make(chan struct{})
	return nil
}

func (h *host) resume(context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	close(h.running)
	return nil
}

func (h *host) awaitResume() {
	h.mu.Lock()
	running := h.running
	h.mu.Unlock()
	<-running
}

func (h *host) current() *listener {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.listener
}

// dial connects to the server, whatever the address.
func (h *host) dial(_ context.Context, network, _ string) (net.Conn, error) {
	l := h.current()
	client, server := net.Pipe()
	select {
	case l.accepted <- serverConn{server, h}:
		context.AfterFunc(l.open, func() { _ = server.Close() })
		return client, nil
	case <-l.open.Done():
		return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
	}
}

// dialer returns a dial function whose connections go through a Network.
func (h *host) dialer(through *checks.Network) dialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		return through.DialWith(ctx, network, func() (net.Conn, error) { return h.dial(ctx, network, addr) })
	}
}

// listener accepts a host's connections until the next restart.
type listener struct {
	accepted chan net.Conn
	open     context.Context
	close    context.CancelFunc
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.accepted:
		return conn, nil
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.close()
	return nil
}

func (l *listener) Addr() net.Addr { return &net.UnixAddr{Net: "pipe"} }

// serverConn is the server's end of a connection. It passes no data while the host is paused.
type serverConn struct {
	net.Conn
	host *host
}

func (c serverConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		if rand.N(2) == 0 {
			time.Sleep(latency)
		}
		c.host.awaitResume()
	}
	return n, err
}

func (c serverConn) Write(b []byte) (int, error) {
	c.host.awaitResume()
	return c.Conn.Write(b)
}
