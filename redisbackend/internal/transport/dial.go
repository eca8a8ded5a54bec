package transport

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/locker/locker/internal/backend"
)

// DialFunc makes a connection.
type DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// WithTLS adds TLS to dial. Unless config names a server, the certificate must be valid for the
// dialed host or for one of aliases. Hosted clusters announce their nodes by IP address, but present
// the certificate of their endpoint.
func WithTLS(dial DialFunc, config *tls.Config, aliases []string) DialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		connect := func(name string) (net.Conn, error) {
			conn, err := dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return handshake(ctx, conn, config, name)
		}
		host, _, _ := net.SplitHostPort(addr)
		conn, err := connect(cmp.Or(config.ServerName, host))
		if mismatch, ok := errors.AsType[x509.HostnameError](err); ok && config.ServerName == "" {
			for _, alias := range aliases {
				if mismatch.Certificate.VerifyHostname(alias) == nil {
					return connect(alias)
				}
			}
		}
		return conn, err
	}
}

func handshake(ctx context.Context, conn net.Conn, config *tls.Config, name string) (net.Conn, error) {
	config = config.Clone()
	config.ServerName = name
	secured := tls.Client(conn, config)
	err := secured.HandshakeContext(ctx)
	if err == nil {
		return secured, nil
	}
	_ = conn.Close()
	if isTimeout(err) {
		err = fmt.Errorf("TLS handshake (if the server does not use TLS, write redis://): %w", ErrTimeout)
	}
	return nil, err
}

// dialer makes a Node's connections and closes them with the Node. go-redis alone would leave open
// the ones that it is still setting up.
type dialer struct {
	dial       DialFunc
	timeout    time.Duration
	gate       *backend.Gate
	generation atomic.Int64
}

// connect reports a failure through a connection that fails on first use. If go-redis saw dial
// errors, it would log them to stderr and then dial only once a second, which could cost a lock
// after the server is back.
func (d *dialer) connect(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := d.open(ctx, network, addr)
	if err == nil {
		return conn, nil
	}
	if !isTLSFailure(err) {
		err = backend.Unavailable(err)
	}
	return failedConn{handshakeError(err)}, nil
}

func (d *dialer) open(ctx context.Context, network, addr string) (net.Conn, error) {
	ctx, leave, err := d.gate.Enter(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	conn, err := d.dial(ctx, network, addr)
	if err != nil {
		leave()
		return nil, err
	}
	c := &trackedConn{Conn: conn, dialer: d, generation: d.generation.Load()}
	c.close = sync.OnceFunc(func() {
		_ = conn.Close()
		leave()
	})
	c.untrack = context.AfterFunc(d.gate.Context(), c.close)
	return c, nil
}

// retire makes the pool discard the existing connections instead of reusing them.
func (d *dialer) retire() { d.generation.Add(1) }

// handshakeError adds the layer that go-redis unwraps from an error during connection set-up.
func handshakeError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w", err)
}

type trackedConn struct {
	net.Conn
	dialer     *dialer
	generation int64
	close      func()
	untrack    func() bool
}

func (c *trackedConn) Close() error {
	c.untrack()
	c.close()
	return nil
}

// SyscallConn serves the health check that go-redis runs before it reuses a connection.
func (c *trackedConn) SyscallConn() (syscall.RawConn, error) {
	if c.generation != c.dialer.generation.Load() {
		return nil, net.ErrClosed
	}
	conn := c.Conn
	if secured, ok := conn.(*tls.Conn); ok {
		conn = secured.NetConn()
	}
	if socket, ok := conn.(syscall.Conn); ok {
		return socket.SyscallConn()
	}
	return noSocket{}, nil
}

// noSocket passes the health check.
type noSocket struct{}

func (noSocket) Control(func(uintptr)) error    { return nil }
func (noSocket) Read(func(uintptr) bool) error  { return nil }
func (noSocket) Write(func(uintptr) bool) error { return nil }

type failedConn struct{ err error }

func (c failedConn) Read([]byte) (int, error)              { return 0, c.err }
func (c failedConn) Write([]byte) (int, error)             { return 0, c.err }
func (c failedConn) SyscallConn() (syscall.RawConn, error) { return nil, c.err }
func (failedConn) Close() error                            { return nil }
func (failedConn) LocalAddr() net.Addr                     { return &net.TCPAddr{} }
func (failedConn) RemoteAddr() net.Addr                    { return &net.TCPAddr{} }
func (failedConn) SetDeadline(time.Time) error             { return nil }
func (failedConn) SetReadDeadline(time.Time) error         { return nil }
func (failedConn) SetWriteDeadline(time.Time) error        { return nil }
