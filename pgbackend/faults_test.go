package pgbackend_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/pgbackend"
)

// tapped is a connection that sends what onWrite returns, and then reports onWrite's error.
type tapped struct {
	net.Conn
	onWrite func(c *tapped, p []byte) ([]byte, error)
}

func (c *tapped) Write(p []byte) (int, error) {
	out, err := c.onWrite(c, p)
	if _, writeErr := c.Conn.Write(out); writeErr != nil {
		return 0, writeErr
	}
	return len(p), err
}

func releases(p string) bool { return strings.Contains(p, "EXECUTE locker_release") }

// isHeartbeat reports whether p is a heartbeat and nothing else. A LISTEN can share a write with
// a heartbeat, unless the URL has listen=never.
func isHeartbeat(p []byte) bool {
	return bytes.Contains(p, []byte("EXECUTE locker_ping")) && !bytes.Contains(p[5:], []byte(";"))
}

// rewritten replaces text in the messages in p. Each statement ends with a NUL byte.
func rewritten(p []byte, old, with string) (out []byte) {
	if !bytes.Contains(p, []byte(old)) {
		return p
	}
	for len(p) > 0 {
		end := 1 + binary.BigEndian.Uint32(p[1:])
		body := bytes.ReplaceAll(p[5:end], []byte(old), []byte(with))
		out = append(binary.BigEndian.AppendUint32(append(out, p[0]), uint32(4+len(body))), body...)
		p = p[end:]
	}
	return out
}

// tap opens a Backend on tapped connections.
func tap(t testing.TB, rawURL string, onWrite func(c *tapped, p []byte) ([]byte, error)) *pgbackend.Backend {
	t.Helper()
	return openConfig(t, rawURL, locker.Config{Dial: dialTapped(onWrite)})
}

func dialTapped(onWrite func(c *tapped, p []byte) ([]byte, error)) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		return &tapped{Conn: conn, onWrite: onWrite}, err
	}
}

// openChecked opens a Backend whose statements fail if the server applies a timeout of the role or
// the URL to them. Its locks must have a TTL of long.
func openChecked(t testing.TB, rawURL string) *pgbackend.Backend {
	t.Helper()
	const lifted = "current_setting('statement_timeout') = '0'"
	const claimed = lifted + " AND coalesce(current_setting('transaction_timeout', true), '0') = '0'"
	return tap(t, rawURL, func(_ *tapped, p []byte) ([]byte, error) {
		assert := func(before, condition string) {
			p = rewritten(p, before, "DO $$BEGIN ASSERT "+condition+", 'a foreign timeout applies'; END$$; "+before)
		}
		if isHeartbeat(p) {
			assert("EXECUTE locker_ping", claimed+" AND current_setting('idle_session_timeout') = '1min'")
		}
		assert("SELECT pg_backend_pid(),", lifted)
		assert("DEALLOCATE ALL", lifted)
		assert("EXECUTE locker_acquire", claimed)
		return p, nil
	})
}

// dying is a connection that silently drops all traffic once dead is set.
type dying struct {
	net.Conn
	onWrite func(d *dying, text string)
	dead    atomic.Bool
	once    sync.Once
	closed  chan struct{}
}

func openDying(t *testing.T, rawURL string, onWrite func(d *dying, text string)) *pgbackend.Backend {
	t.Helper()
	return openConfig(t, rawURL, locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		return &dying{Conn: conn, onWrite: onWrite, closed: make(chan struct{})}, err
	}})
}

func (d *dying) Write(p []byte) (int, error) {
	d.onWrite(d, string(p))
	if d.dead.Load() {
		return len(p), nil
	}
	return d.Conn.Write(p)
}

func (d *dying) Read(p []byte) (int, error) {
	for {
		n, err := d.Conn.Read(p)
		switch {
		case !d.dead.Load() || errors.Is(err, os.ErrDeadlineExceeded):
			return n, err
		case err != nil:
			<-d.closed
			return 0, net.ErrClosed
		}
	}
}

func (d *dying) Close() error {
	d.once.Do(func() { close(d.closed) })
	return d.Conn.Close()
}

// listen serves connections on loopback until the test ends.
func listen(t testing.TB, serve func(net.Conn)) (addr string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				serve(c)
			}()
		}
	}()
	return l.Addr().String()
}
