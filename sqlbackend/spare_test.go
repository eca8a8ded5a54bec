package sqlbackend_test

import (
	"context"
	"errors"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

// serverName leads new connections to a server. Open ones stay where they are.
type serverName struct {
	addr  atomic.Pointer[string] // "" refuses connections
	conns atomic.Int32           // how many are open
}

func (n *serverName) point(addr string) { n.addr.Store(&addr) }

// outlastRefusal waits until the pool no longer relies on its latest refused login.
func outlastRefusal() { time.Sleep(250 * time.Millisecond) }

func (n *serverName) dial(ctx context.Context, network, _ string) (net.Conn, error) {
	addr := *n.addr.Load()
	if addr == "" {
		return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
	}
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	n.conns.Add(1)
	return countedConn{conn, sync.OnceFunc(func() { n.conns.Add(-1) })}, nil
}

// addApp creates the user app, and returns its URL.
func (d database) addApp(t *testing.T) string {
	t.Helper()
	if d.dialect == sqlbackend.Postgres {
		d.exec(t, "CREATE ROLE app SUPERUSER LOGIN")
		return strings.Replace(d.url, "postgres@", "app@", 1)
	}
	d.exec(t, "CREATE USER app@'127.0.0.1'")
	d.exec(t, "GRANT ALL ON test.* TO app@'127.0.0.1'")
	return strings.Replace(d.url, "root@", "app@", 1)
}

func (d database) allowLogin(t *testing.T, allow bool) {
	t.Helper()
	switch {
	case d.dialect == sqlbackend.Postgres && allow:
		d.exec(t, "ALTER ROLE app LOGIN")
	case d.dialect == sqlbackend.Postgres:
		d.exec(t, "ALTER ROLE app NOLOGIN")
	case allow:
		d.exec(t, "ALTER USER app@'127.0.0.1' IDENTIFIED BY ''")
	default:
		d.exec(t, "ALTER USER app@'127.0.0.1' IDENTIFIED BY 'rotated'")
	}
}

// openByName opens a Backend for the user app, on a name that points at d.
func openByName(t *testing.T, d database) (*sqlbackend.Backend, *serverName) {
	t.Helper()
	name := new(serverName)
	name.point(d.server.Addr)
	return open(t, d.addApp(t), locker.Config{Dial: name.dial}), name
}

// expire shortens one of the pool's limits until its timer has closed all connections.
func expire(t *testing.T, b *sqlbackend.Backend, setLimit func(time.Duration)) {
	t.Helper()
	setLimit(time.Nanosecond)
	servertest.Eventually(t, "the timer has emptied the pool", func() bool { return b.DB().Stats().OpenConnections == 0 })
	setLimit(time.Hour)
}

// awaitSpare waits until the spare is all that is left. The pool counts a connection out before it
// closes it, so only a statement shows that.
func awaitSpare(t *testing.T, b *sqlbackend.Backend) {
	t.Helper()
	servertest.Eventually(t, "the spare serves a statement", func() bool { return b.DB().PingContext(t.Context()) == nil })
}

func TestLastConnectionOutlivesItsTimers(t *testing.T) {
	servertest.Long(t)
	each(t, allServers, func(t *testing.T, d database) {
		b, name := openByName(t, d)
		sessionID := "SELECT CONNECTION_ID()"
		if d.dialect == sqlbackend.Postgres {
			sessionID = "SELECT pg_backend_pid()"
		}
		lease := acquire(t, b, "k")
		first := inSession(t, b, sessionID)

		d.allowLogin(t, false)
		expire(t, b, b.DB().SetConnMaxLifetime)
		awaitSpare(t, b)
		_, err := b.Extend(t.Context(), lease)
		check(t, err)
		var calls sync.WaitGroup
		for i := range 4 {
			calls.Go(func() {
				if _, err := b.Acquire(t.Context(), request(strconv.Itoa(i))); err != nil {
					t.Errorf("one of several calls: %v", err)
				}
			})
		}
		calls.Wait()

		d.allowLogin(t, true)
		outlastRefusal()
		if inSession(t, b, sessionID) == first {
			t.Error("the old connection is used although a new one works")
		}
		expire(t, b, b.DB().SetConnMaxIdleTime)
		check(t, b.Close())
		servertest.Eventually(t, "all connections are closed", func() bool { return name.conns.Load() == 0 })
	})
}

func TestIdleClientDoesNotReturnToAFormerServer(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for kind, start := range allServers {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			former, current := start(t), start(t)
			b, name := openByName(t, former)
			current.addApp(t)
			acquire(t, open(t, current.url, locker.Config{}), "k")
			expire(t, b, b.DB().SetConnMaxIdleTime)

			name.point(current.server.Addr)
			current.allowLogin(t, false)
			awaitSpare(t, b)

			name.point("")
			outlastRefusal()
			if _, err := b.Acquire(t.Context(), request("k")); !errors.Is(err, locker.ErrUnavailable) {
				t.Errorf("while no server replies: got %v, want ErrUnavailable", err)
			}

			name.point(current.server.Addr)
			awaitSpare(t, b)
			current.allowLogin(t, true)
			outlastRefusal()
			if _, err := b.Acquire(t.Context(), request("k")); !errors.Is(err, locker.ErrHeld) {
				t.Errorf("once the login works: got %v, want ErrHeld", err)
			}
		})
	}
}

type countedConn struct {
	net.Conn
	closed func()
}

func (c countedConn) Close() error {
	c.closed()
	return c.Conn.Close()
}
