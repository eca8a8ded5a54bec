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
// cannot replace them. The spare is used only then. Its server's name may have moved long ago, so it
// stands in for one refused login at a time, and never stays in the pool.
type spareConnector struct {
	Connector

	mu     sync.Mutex
	inPool int       // how many connections the pool has, apart from the spare
	spare  spareSlot // nil if there is no spare
	closed bool
}

// spareSlot holds the spare while it is not in use. It is closed when the spare is given up.
type spareSlot chan driverConn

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
		return c.lend(conn.(driverConn)), nil
	}
	if !c.LoginRefused(err) {
		return nil, err
	}
	spare := c.borrowSpare(ctx)
	if spare == nil {
		return nil, err
	}
	return spare, nil
}

// Close is called by sql.DB.Close.
func (c *spareConnector) Close() error {
	c.mu.Lock()
	c.closed = true
	slot := c.spare
	c.mu.Unlock()
	c.giveUp(slot)
	if closer, ok := c.Connector.(io.Closer); ok {
		return closer.Close()
	}
	return nil
}

// lend gives a new connection to the pool, which then needs no spare.
func (c *spareConnector) lend(conn driverConn) driver.Conn {
	c.mu.Lock()
	c.inPool++
	slot := c.spare
	c.mu.Unlock()
	c.giveUp(slot)
	return &lentConn{driverConn: conn, from: c}
}

// borrowSpare returns the spare if there is one and it still works. It waits briefly for another
// statement that is using it.
func (c *spareConnector) borrowSpare(ctx context.Context) *lentConn {
	c.mu.Lock()
	slot := c.spare
	c.mu.Unlock()
	conn := slot.take(ctx)
	if conn == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, pace.Silence)
	defer cancel()
	if conn.Ping(ctx) != nil {
		c.giveUp(slot)
		_ = conn.Close() // the refusal says more
		return nil
	}
	return &lentConn{driverConn: conn, from: c, slot: slot}
}

// take returns the spare, or nil if there is none or it stays in use.
func (s spareSlot) take(ctx context.Context) driverConn {
	if s == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, pace.Silence)
	defer cancel()
	select {
	case conn := <-s:
		return conn
	case <-ctx.Done():
		return nil
	}
}

// giveUp closes the spare of slot, which may be nil. If that is in use, it is closed on its return.
func (c *spareConnector) giveUp(slot spareSlot) {
	c.mu.Lock()
	current := slot != nil && slot == c.spare
	if current {
		c.spare = nil
		close(slot)
	}
	c.mu.Unlock()
	if !current {
		return
	}
	if conn := <-slot; conn != nil {
		_ = conn.Close() // it may have died long ago
	}
}

// takeBack records that the pool has given up conn, and reports whether it is now the spare.
func (c *spareConnector) takeBack(conn *lentConn) (kept bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn.isSpare() {
		kept = conn.slot == c.spare
	} else {
		c.inPool--
		kept = c.inPool == 0 && c.spare == nil && !c.closed
	}
	if !kept {
		return false
	}
	if c.spare == nil {
		c.spare = make(spareSlot, 1)
	}
	c.spare <- conn.driverConn
	return true
}

// lentConn is a connection in the pool.
type lentConn struct {
	driverConn
	from *spareConnector
	slot spareSlot // where it came from, if it is the spare
}

func (c *lentConn) isSpare() bool { return c.slot != nil }

// Unwrap lets package sqlbackend find the connection's optional methods.
func (c *lentConn) Unwrap() driver.Conn { return c.driverConn }

// IsValid implements [driver.Validator]. It makes the pool close the spare after each use.
func (c *lentConn) IsValid() bool {
	if c.isSpare() {
		return false
	}
	validator, ok := c.driverConn.(driver.Validator)
	return !ok || validator.IsValid()
}

func (c *lentConn) Close() error {
	kept := c.from.takeBack(c)
	if kept {
		return nil
	}
	return c.driverConn.Close()
}
