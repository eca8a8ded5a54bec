package opener

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
)

var errRefused = errors.New("the login is refused")

// fakeServer is a Connector that counts what it receives.
type fakeServer struct {
	driver.Connector
	refuses       atomic.Bool
	broken        atomic.Bool // the driver has closed its connections
	logins, pings atomic.Int64
}

func (s *fakeServer) Connect(context.Context) (driver.Conn, error) {
	s.logins.Add(1)
	time.Sleep(10 * time.Millisecond)
	if s.refuses.Load() {
		return nil, errRefused
	}
	return fakeConn{server: s}, nil
}

func (s *fakeServer) LoginRefused(err error) bool { return errors.Is(err, errRefused) }

type fakeConn struct {
	driverConn
	server *fakeServer
}

func (c fakeConn) Close() error { return nil }

func (c fakeConn) Ping(context.Context) error {
	c.server.pings.Add(1)
	return nil
}

func (c fakeConn) ResetSession(context.Context) error {
	if c.server.broken.Load() {
		return driver.ErrBadConn
	}
	return nil
}

func (c fakeConn) ExecContext(context.Context, string, []driver.NamedValue) (driver.Result, error) {
	time.Sleep(time.Millisecond)
	return driver.ResultNoRows, nil
}

// onSpare runs a test with a function that sends a statement. Only the spare is left for that.
func onSpare(t *testing.T, test func(t *testing.T, server *fakeServer, exec func() error)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		server := new(fakeServer)
		db := sql.OpenDB(&spareConnector{Connector: server})
		defer db.Close()
		db.SetMaxIdleConns(0)
		exec := func() error {
			_, err := db.ExecContext(t.Context(), "")
			return err
		}
		servertest.Must(t, exec())
		server.refuses.Store(true)
		servertest.Must(t, exec())
		server.logins.Store(0)
		test(t, server, exec)
	})
}

func TestStatementsOnTheSpareShareTheirLogins(t *testing.T) {
	onSpare(t, func(t *testing.T, server *fakeServer, exec func() error) {
		const seconds = 2
		end := time.Now().Add(seconds * time.Second)
		var loops sync.WaitGroup
		for range 8 {
			loops.Go(func() {
				for time.Now().Before(end) {
					if err := exec(); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		loops.Wait()
		if n := server.logins.Load(); n < 3*seconds || n > 4*seconds {
			t.Errorf("%d logins in %d s, want 3 or 4 a second", n, seconds)
		}
	})
}

func TestSpareIsPingedOnlyAfterIdleness(t *testing.T) {
	onSpare(t, func(t *testing.T, server *fakeServer, exec func() error) {
		for want, idle := range []time.Duration{maxIdleTime / 2, maxIdleTime} {
			time.Sleep(idle)
			servertest.Must(t, exec())
			if n := server.pings.Load(); n != int64(want) {
				t.Errorf("%d pings after %v of idleness, want %d", n, idle, want)
			}
		}
	})
}

func TestRefusalIsNotReusedWithoutASpare(t *testing.T) {
	onSpare(t, func(t *testing.T, server *fakeServer, exec func() error) {
		server.broken.Store(true)
		if err := exec(); !errors.Is(err, errRefused) {
			t.Errorf("with a broken spare: got %v, want the refusal", err)
		}
		server.refuses.Store(false)
		servertest.Must(t, exec())
	})
}
