package opener

import (
	"context"
	"database/sql/driver"
	"io"
	"sync"
	"time"

	"github.com/locker/locker/internal/pace"
)

// refusalLifetime is how long a refused login stands for later ones. Refused logins load a full server,
// and can lock an account.
const refusalLifetime = 250 * time.Millisecond

// spareConnector keeps the pool's last connection open until a new one works.
//
// The pool closes connections on timers, but after a change of password, or on a full server, it
// cannot replace them. The spare is used only then. Its server's name may have moved long ago, so it
// is lent only after a recent refusal, and for one statement at a time.
type spareConnector struct {
	Connector

	mu        sync.Mutex
	inPool    int       // how many connections the pool has, apart from the spare
	spare     spareBox  // nil if there is no spare
	spareUsed time.Time // when it last served a statement
	refused   time.Time // when the latest login ended; zero unless it was refused
	closed    bool
}

// spareBox holds the spare while it is not in use. It is closed when the spare is given up.
type spareBox chan driverConn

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
	var spare *lentConn
	if c.refusedWithin(pace.Silence) { // callers queue for the spare first, so that only one logs in
		spare = c.borrowSpare(ctx)
	}
	if spare != nil && c.refusedWithin(refusalLifetime) {
		return spare, nil
	}
	conn, err := c.Connector.Connect(ctx)
	refused := err != nil && c.LoginRefused(err)
	c.noteLogin(refused)
	if refused {
		return c.standIn(ctx, spare, err)
	}
	if spare != nil {
		_ = spare.Close() // returns it
	}
	if err != nil {
		return nil, err
	}
	return c.lend(conn.(driverConn)), nil
}

// standIn returns the spare, which the caller may have borrowed already, or else the refusal.
func (c *spareConnector) standIn(ctx context.Context, spare *lentConn, refusal error) (driver.Conn, error) {
	if spare == nil {
		spare = c.borrowSpare(ctx)
	}
	if spare == nil {
		return nil, refusal
	}
	return spare, nil
}

func (c *spareConnector) noteLogin(refused bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refused = time.Time{}
	if refused {
		c.refused = time.Now()
	}
}

// refusedWithin reports whether the latest login was refused, less than d ago.
func (c *spareConnector) refusedWithin(d time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.refused) < d
}

// Close is called by sql.DB.Close.
func (c *spareConnector) Close() error {
	c.mu.Lock()
	c.closed = true
	box := c.spare
	c.mu.Unlock()
	c.giveUp(box)
	if closer, ok := c.Connector.(io.Closer); ok {
		return closer.Close()
	}
	return nil
}

// lend gives a new connection to the pool, which then needs no spare.
func (c *spareConnector) lend(conn driverConn) driver.Conn {
	c.mu.Lock()
	c.inPool++
	box := c.spare
	c.mu.Unlock()
	c.giveUp(box)
	return &lentConn{driverConn: conn, from: c}
}

// borrowSpare returns the spare if there is one and it still works. It waits briefly for another
// statement that is using it.
func (c *spareConnector) borrowSpare(ctx context.Context) *lentConn {
	c.mu.Lock()
	box := c.spare
	c.mu.Unlock()
	conn := box.take(ctx)
	if conn == nil {
		return nil
	}
	c.mu.Lock()
	spare := &lentConn{driverConn: conn, from: c, box: box, used: c.spareUsed}
	c.mu.Unlock()
	if !spare.works(ctx) {
		c.giveUp(box)
		_ = conn.Close() // the refusal says more
		return nil
	}
	return spare
}

// take returns the spare, or nil if there is none or it stays in use.
func (s spareBox) take(ctx context.Context) driverConn {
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

// giveUp closes the spare of box, which may be nil. If that is in use, it is closed on its return.
func (c *spareConnector) giveUp(box spareBox) {
	c.mu.Lock()
	current := box != nil && box == c.spare
	if current {
		c.spare = nil
		close(box)
	}
	c.mu.Unlock()
	if !current {
		return
	}
	if conn := <-box; conn != nil {
		_ = conn.Close() // it may have died long ago
	}
}

// takeBack records that the pool has given up conn, and reports whether it is now the spare.
func (c *spareConnector) takeBack(conn *lentConn) (kept bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn.isSpare() {
		kept = conn.box == c.spare
	} else {
		c.inPool--
		kept = c.inPool == 0 && c.spare == nil && !c.closed
	}
	if !kept {
		return false
	}
	if c.spare == nil {
		c.spare = make(spareBox, 1)
	}
	c.spareUsed = conn.used
	c.spare <- conn.driverConn
	return true
}

// lentConn is a connection in the pool.
type lentConn struct {
	driverConn
	from *spareConnector
	box  spareBox  // where it came from, if it is the spare
	used time.Time // when it last served a statement
}

func (c *lentConn) isSpare() bool { return c.box != nil }

// works checks the connection as the pool does before it reuses one. A slow ping would cost the only
// connection, so it pings only one that the pool would have closed for being idle.
func (c *lentConn) works(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, pace.Silence)
	defer cancel()
	if c.ResetSession(ctx) != nil {
		return false
	}
	return time.Since(c.used) < maxIdleTime || c.Ping(ctx) == nil
}

// Unwrap lets package sqlbackend find the connection's optional methods.
func (c *lentConn) Unwrap() driver.Conn { return c.driverConn }

// IsValid implements [driver.Validator]. The pool calls it after each use, and so closes the spare.
func (c *lentConn) IsValid() bool {
	c.used = time.Now()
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
