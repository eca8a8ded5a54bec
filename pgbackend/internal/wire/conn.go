// Package wire pipelines statements from many goroutines over one PostgreSQL connection.
//
// Each statement is a single message of the simple query protocol. The server runs
// idle_session_timeout only between complete exchanges, so a client of the extended protocol that
// is partitioned between Parse and Sync would keep its session beyond the TTL. pgconn pipelines
// only the extended protocol, and by default closes the connection when a context ends. This package
// therefore lets pgconn connect and then takes over with Hijack.
//
// A connection has one statement in flight until [Conn.Pipeline] is called. PgBouncer before 1.21
// takes the first reply for the last, so a client that exits with several statements in flight
// leaves their replies to the next client of that server connection.
package wire

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/internal/backend/pgurl"
)

// ErrEnded is matched by the error of a statement whose connection ended before the reply.
var ErrEnded = errors.New("session ended")

// ErrReadOnly reports a server that accepts no writes, which is how a former primary is fenced.
var ErrReadOnly = errors.New("the server is read-only (default_transaction_read_only is on)")

const (
	maxMessage = 16 << 20              // another protocol's reply can look like a gigabyte
	linger     = 50 * time.Millisecond // time allowed for the last message in either direction
)

// Conn is a connection that is safe for concurrent use. No context ever closes it.
type Conn struct {
	// PID is the process ID from the handshake. Most poolers make one up.
	PID uint32
	// Host is the host of the configuration that has accepted the connection.
	Host pgurl.Host

	socket   net.Conn
	frontend *pgproto3.Frontend
	notify   func(payload string)
	wake     chan struct{} // tells the writer that out is not empty
	done     chan struct{}
	loops    sync.WaitGroup

	mu         sync.Mutex
	out        []byte
	pending    []*Reply // in the order in which the server runs them
	written    int      // how many of pending have been added to out
	pipelined  bool
	progress   time.Time // the latest reply, or the send that ended an idle period
	closing    bool      // Close was called
	terminated bool      // out has received the last message
	err        error
	backoff    backoff
}

// Connect opens a connection. It calls notify, which must not block, for each notification.
func Connect(ctx context.Context, config *pgconn.Config, notify func(payload string)) (*Conn, error) {
	limited := config.Copy()
	limited.BuildFrontend = func(r io.Reader, w io.Writer) *pgproto3.Frontend {
		frontend := config.BuildFrontend(r, w)
		frontend.SetMaxBodyLen(maxMessage)
		return frontend
	}
	conn, err := pgconn.ConnectConfig(ctx, limited)
	if err != nil {
		return nil, err
	}
	reached := conn.ConnectionInfo()
	hijacked, err := conn.Hijack()
	if err != nil {
		return nil, errors.Join(err, conn.Close(ctx))
	}
	c := start(hijacked, notify)
	c.Host = pgurl.Host{Name: reached.Host, Port: reached.Port}
	return c, nil
}

func start(from *pgconn.HijackedConn, notify func(string)) *Conn {
	c := &Conn{
		PID:      from.PID,
		socket:   from.Conn,
		frontend: from.Frontend,
		notify:   notify,
		wake:     make(chan struct{}, 1),
		done:     make(chan struct{}),
		backoff:  backoffOf(from.Conn),
	}
	c.loops.Go(c.write)
	c.loops.Go(func() { c.finish(c.read()) })
	return c
}

// Pipeline allows any number of statements in flight. The connection must not lead to a pooler.
func (c *Conn) Pipeline() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pipelined = true
}

// LimitBackoff makes TCP retransmit as often as it can without giving up before patience has passed.
// TCP doubles its pause, so a connection can otherwise stay silent for twice as long as an outage.
// It does nothing where the system or the application's dialer does not allow that.
func (c *Conn) LimitBackoff(patience time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.backoff.fit(patience)
}

// Send queues sql and never blocks. The server runs statements in the order of the calls.
// Several statements in one string run as one transaction.
func (c *Conn) Send(sql string) *Reply {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.insert(len(c.pending), sql)
}

// SendFirst is like Send, but overtakes the statements that are not in flight yet.
func (c *Conn) SendFirst(sql string) *Reply {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.insert(c.written, sql)
}

// insert requires c.mu.
func (c *Conn) insert(at int, sql string) *Reply {
	r := &Reply{sql: sql, done: make(chan struct{}), err: c.err}
	if r.err != nil {
		close(r.done)
		return r
	}
	if len(c.pending) == 0 {
		c.progress = time.Now()
	}
	c.pending = slices.Insert(c.pending, at, r)
	c.flush()
	return r
}

// flush passes to the writer the statements that may be in flight. It requires c.mu.
func (c *Conn) flush() {
	for c.written < len(c.pending) && c.hasRoom() {
		r := c.pending[c.written]
		c.queue(&pgproto3.Query{String: r.sql})
		r.sql = ""
		r.sent.Store(true)
		c.written++
	}
	if c.closing && c.written == len(c.pending) {
		c.queue(&pgproto3.Terminate{})
		c.terminated = true
	}
}

// hasRoom reports whether one more statement may be in flight. It requires c.mu.
func (c *Conn) hasRoom() bool { return c.pipelined || c.written == 0 }

// queue requires c.mu.
func (c *Conn) queue(message pgproto3.FrontendMessage) {
	c.out, _ = message.Encode(c.out) // fails only for a message of a gigabyte
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *Conn) write() {
	var batch []byte
	for {
		select {
		case <-c.wake:
		case <-c.done:
			return
		}
		c.mu.Lock()
		batch, c.out = c.out, batch[:0] // swaps the two buffers
		last := c.terminated
		c.mu.Unlock()
		if len(batch) == 0 {
			continue
		}
		if _, err := c.socket.Write(batch); err != nil {
			c.abortSoon(err) // the reader may still find the server's reason
			return
		}
		if last {
			return
		}
	}
}

// read delivers replies until the connection ends, and returns the reason.
func (c *Conn) read() error {
	var fatal error
	for {
		message, err := c.frontend.Receive()
		if err != nil {
			return cmp.Or(fatal, err)
		}
		switch m := message.(type) {
		case *pgproto3.NotificationResponse:
			c.notify(m.Payload)
		case *pgproto3.ParameterStatus:
			// The server reports a change before it completes the first reply that it affects.
			if m.Name == "default_transaction_read_only" && m.Value == "on" {
				return ErrReadOnly
			}
		case *pgproto3.ErrorResponse:
			// Poolers send only the localized severity.
			if s := cmp.Or(m.SeverityUnlocalized, m.Severity); s == "FATAL" || s == "PANIC" {
				fatal = pgconn.ErrorResponseToPgError(m) // read on: the process has yet to exit
			} else {
				err = c.deliver(m)
			}
		case *pgproto3.DataRow, *pgproto3.ReadyForQuery:
			err = c.deliver(m)
		}
		if err != nil {
			return err
		}
	}
}

// deliver adds a message to the oldest pending reply.
func (c *Conn) deliver(message pgproto3.BackendMessage) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.written == 0 {
		return ErrUnexpectedReply
	}
	r := c.pending[0]
	switch m := message.(type) {
	case *pgproto3.DataRow:
		row := make(Row, len(m.Values))
		for i, value := range m.Values {
			row[i] = string(value)
		}
		r.rows = append(r.rows, row)
	case *pgproto3.ErrorResponse:
		r.err = pgconn.ErrorResponseToPgError(m)
	case *pgproto3.ReadyForQuery:
		c.pending[0] = nil
		c.pending = c.pending[1:]
		c.written--
		c.progress = time.Now()
		close(r.done)
		c.flush()
	}
	return nil
}

// finish fails the pending statements after the reader has stopped.
func (c *Conn) finish(cause error) {
	c.Abort(cause)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.pending {
		r.err = c.err
		close(r.done)
	}
	c.pending = nil
	c.written = 0
	close(c.done)
}

// Abort closes the socket. The server may not notice.
func (c *Conn) Abort(cause error) {
	c.mu.Lock()
	if c.err == nil {
		c.err = fmt.Errorf("%w: %w", ErrEnded, cause)
	}
	c.mu.Unlock()
	_ = c.socket.Close() // the connection is unusable either way
}

func (c *Conn) abortSoon(cause error) {
	timer := time.AfterFunc(linger, func() { c.Abort(cause) })
	defer timer.Stop()
	<-c.done
}

// Close asks the server to end the session and waits for the connection's goroutines.
func (c *Conn) Close() {
	c.mu.Lock()
	if c.err == nil {
		c.closing = true
		c.flush()
	}
	c.mu.Unlock()
	c.abortSoon(net.ErrClosed)
	c.loops.Wait()
}

// Done is closed when the connection has ended.
func (c *Conn) Done() <-chan struct{} { return c.done }

// Err returns why the connection ended, or nil while it is open.
func (c *Conn) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Exited reports whether the server process announced its own exit. Poolers use other codes.
func (c *Conn) Exited() bool { return strings.HasPrefix(pgerr.Code(c.Err()), "57P0") }

// Delay returns how long the server has owed a reply without completing one.
func (c *Conn) Delay() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.pending) == 0 {
		return 0
	}
	return time.Since(c.progress)
}

// Idle returns how long the connection has had no statement in flight.
func (c *Conn) Idle() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.pending) > 0 {
		return 0
	}
	return time.Since(c.progress)
}
