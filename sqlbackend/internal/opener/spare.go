package opener

import (
	"context"
	"database/sql/driver"
	"io"
	"sync"

	"github.com/locker/locker/internal/pace"
)

// spareConnector keeps the pool's last connection open until a new one works.
//
// The pool closes connections on timers, but after a change of password, or on a full server, it
// cannot replace them. The spare is used only then, so the pool still follows a change of DNS, and
// still avoids a connection that a firewall has dropped.
type spareConnector struct {
	driver.Connector

	mu     sync.Mutex
	inPool int        // how many connections the pool has
	spare  driverConn // may be nil
	closed bool
}

// driverConn is what the connections of both drivers implement.
type driverConn interface {
	driver.Conn
	driver.ConnPrepareContext
	driver.ExecerContext
	driver.QueryerContext
	driver.NamedValueChecker
	driver.SessionResetter
	driver.Pinger
}

func (c *spareConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if err == nil {
		lent := c.lend(conn.(driverConn))
		c.closeSpare()
		return lent, nil
	}
	spare := c.takeSpare()
	if spare == nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, pace.Silence)
	defer cancel()
	if spare.Ping(ctx) != nil {
		_ = spare.Close() // err says more
		return nil, err
	}
	return c.lend(spare), nil
}

// Close is called by sql.DB.Close.
func (c *spareConnector) Close() error {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.closeSpare()
	if closer, ok := c.Connector.(io.Closer); ok {
		return closer.Close()
	}
	return nil
}

func (c *spareConnector) lend(conn driverConn) driver.Conn {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inPool++
	return &lentConn{conn, c}
}

// takeBack records that the pool has given up conn, and reports whether it has become the spare.
func (c *spareConnector) takeBack(conn driverConn) (kept bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inPool--
	if c.inPool > 0 || c.spare != nil || c.closed {
		return false
	}
	c.spare = conn
	return true
}

func (c *spareConnector) takeSpare() driverConn {
	c.mu.Lock()
	defer c.mu.Unlock()
	spare := c.spare
	c.spare = nil
	return spare
}

func (c *spareConnector) closeSpare() {
	if spare := c.takeSpare(); spare != nil {
		_ = spare.Close() // it may have died long ago
	}
}

// lentConn is a connection in the pool.
type lentConn struct {
	driverConn
	from *spareConnector
}

// Unwrap lets package sqlbackend find the connection's optional methods.
func (c *lentConn) Unwrap() driver.Conn { return c.driverConn }

// IsValid implements [driver.Validator].
func (c *lentConn) IsValid() bool {
	validator, ok := c.driverConn.(driver.Validator)
	return !ok || validator.IsValid()
}

func (c *lentConn) Close() error {
	kept := c.from.takeBack(c.driverConn)
	if kept {
		return nil
	}
	return c.driverConn.Close()
}
