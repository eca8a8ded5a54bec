package postgres

import (
	"context"
	"crypto/rand"
	"database/sql/driver"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/internal/backend/sqlerr"
)

// preparingConn is a connection to the server itself. It prepares the statements that take and release
// a lock, because planning them takes longer than running them.
type preparingConn struct {
	batchConn
	number     int64
	unprepared *atomic.Bool // shared by the pool, and set for good when preparing has failed

	uses  map[string]int    // by a statement's text
	names map[string]string // of the prepared statements, by their text

	lastPrepared time.Time
}

// usesBeforePrepare spares a connection that takes few locks the round trips of preparing.
const usesBeforePrepare = 5

// useIndex precedes a prepared statement in its transaction. The server keeps the plan, and one that was
// made for an empty table would go on scanning it after it has grown.
//
// A row-level policy or a trigger may still have to scan another table. That scan then gets a cost so
// high that the server would compile the statement for every run, so JIT is turned off too, if the
// server has that setting.
const useIndex = `SELECT set_config('enable_seqscan', 'off', true),
	CASE current_setting('jit', true) WHEN 'on' THEN set_config('jit', 'off', true) END`

var errPooler = errors.New("the connection leads to a pooler")

// Number identifies the connection within its pool.
func (c *preparingConn) Number() int64 { return c.number }

// LastPrepared returns when a statement was last prepared, or the zero time.
func (c *preparingConn) LastPrepared() time.Time { return c.lastPrepared }

func (c *preparingConn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	r, err := c.send(ctx, query, args)
	if errors.Is(err, errors.ErrUnsupported) {
		return c.Conn.ExecContext(ctx, query, args)
	}
	return driver.RowsAffected(r.changed), err
}

func (c *preparingConn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	r, err := c.send(ctx, query, args)
	if errors.Is(err, errors.ErrUnsupported) {
		return c.Conn.QueryContext(ctx, query, args)
	}
	return r, err
}

// send returns errors.ErrUnsupported if it leaves the statement to the driver.
func (c *preparingConn) send(ctx context.Context, query string, args []driver.NamedValue) (*result, error) {
	prepare := c.countUse(query)
	switch {
	case prepare:
		return c.sendPrepared(ctx, query, args)
	case c.readCommitted:
		return c.sendAfter(ctx, "", query, args)
	}
	return nil, errors.ErrUnsupported
}

// countUse counts a use of the statement, and reports whether it should be sent as a prepared one.
func (c *preparingConn) countUse(query string) (prepare bool) {
	if c.unprepared.Load() || !strings.Contains(query, backend.WorthPreparing) {
		return false
	}
	c.uses[query]++
	return c.uses[query] > usesBeforePrepare
}

// sendPrepared returns errors.ErrUnsupported if the statement had no effect and must be sent as text.
func (c *preparingConn) sendPrepared(ctx context.Context, query string, args []driver.NamedValue) (*result, error) {
	if err := c.prepare(ctx, query); err != nil {
		if ctx.Err() != nil || pgerr.Classify(err).Outage() {
			return new(result), err
		}
		return c.stopPreparing()
	}
	r, err := c.sendAfter(ctx, c.names[useIndex], c.names[query], args)
	sessionChanged := pgerr.Classify(err) == sqlerr.PreparedStatement
	columnChanged := pgerr.Code(err) == "0A000" // cached plan must not change result type
	if sessionChanged || columnChanged {
		return c.stopPreparing()
	}
	return r, err
}

func (c *preparingConn) stopPreparing() (*result, error) {
	c.unprepared.Store(true)
	return nil, errors.ErrUnsupported
}

// prepare makes sure that query and useIndex have names.
func (c *preparingConn) prepare(ctx context.Context, query string) error {
	conn := c.Conn.Conn()
	if len(c.names) == 0 { // the address may lead elsewhere than it did for the pool's first connection
		direct, err := isDirect(ctx, conn)
		if err != nil {
			return err
		}
		if !direct {
			return errPooler
		}
	}
	for _, text := range []string{useIndex, query} {
		if c.names[text] != "" {
			continue
		}
		name := "locker_" + rand.Text() // in no other session, in case a pooler went unnoticed
		if _, err := conn.Prepare(ctx, name, text); err != nil {
			return err
		}
		c.names[text] = name
		c.lastPrepared = time.Now()
	}
	return nil
}

// isDirect reports whether conn leads to the server itself. A pooler announces a process ID of its own.
func isDirect(ctx context.Context, conn *pgx.Conn) (bool, error) {
	var pid uint32
	err := conn.QueryRow(ctx, "SELECT pg_backend_pid()").Scan(&pid)
	return pid == conn.PgConn().PID(), err
}
