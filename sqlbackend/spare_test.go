package sqlbackend_test

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/sqlbackend"
)

func TestLastConnectionOutlivesItsTimers(t *testing.T) {
	each(t, allServers, func(t *testing.T, d database) {
		var refuse atomic.Bool
		var conns atomic.Int32
		b := open(t, d.url, locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if refuse.Load() {
				return nil, errors.New("refused")
			}
			conn, err := new(net.Dialer).DialContext(ctx, network, addr)
			conns.Add(1)
			return countedConn{conn, sync.OnceFunc(func() { conns.Add(-1) })}, err
		}})
		db := b.DB()
		expire := func(setLimit func(time.Duration)) {
			setLimit(time.Nanosecond)
			servertest.Eventually(t, "the timer has emptied the pool", func() bool {
				return db.Stats().OpenConnections == 0
			})
			setLimit(time.Hour)
		}
		sessionID := "SELECT CONNECTION_ID()"
		if d.dialect == sqlbackend.Postgres {
			sessionID = "SELECT pg_backend_pid()"
		}
		lease := acquire(t, b, "k")
		first := inSession(t, b, sessionID)

		refuse.Store(true)
		for _, setLimit := range []func(time.Duration){db.SetConnMaxIdleTime, db.SetConnMaxLifetime} {
			expire(setLimit)
			_, err := b.Extend(t.Context(), lease)
			check(t, err)
		}

		refuse.Store(false)
		expire(db.SetConnMaxLifetime)
		if inSession(t, b, sessionID) == first {
			t.Error("the old connection is used although a new one works")
		}
		expire(db.SetConnMaxIdleTime)
		check(t, b.Close())
		servertest.Eventually(t, "all connections are closed", func() bool { return conns.Load() == 0 })
	})
}

type countedConn struct {
	net.Conn
	closed func()
}

func (c countedConn) Close() error {
	c.closed()
	return c.Conn.Close()
}
