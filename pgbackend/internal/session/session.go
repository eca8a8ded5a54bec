// Package session opens server sessions that belong to this process alone.
package session

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/internal/backend/pgurl"
	"github.com/locker/locker/internal/backend/sqlerr"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/wire"
)

// SetupTimeout bounds each phase of opening a session.
const SetupTimeout = 5 * time.Second

// DefaultHostMemory is long enough for the calls that follow a slow connect. After that, a client must
// try the hosts in their listed order again, or it could stay on another server than a new process does.
const DefaultHostMemory = 30 * time.Second

const (
	// claimTries is how many of a pooler's sessions dial tries, because one can be unfit by chance.
	claimTries = 3
	// quarantineLimit is how long a dead client's session is kept silent. It outlasts the usual TTLs.
	quarantineLimit = time.Minute
	// minVersion is the first server_version_num that has idle_session_timeout.
	minVersion = 140000
)

var errInUse = errors.New("the pooler supplied a session that another client uses: " +
	"set pool_mode=session and server_reset_query=DISCARD ALL")

// Session is a connection and the server session that it has claimed.
type Session struct {
	*wire.Conn
	SQL       query.Statements
	ServerPID int64
	ReadOnly  bool  // the server was read-only when the session began
	LockTable int64 // the number of entries in the server's lock table
}

// Pooled reports whether a pooler is known to be in front of the server.
func (s *Session) Pooled() bool { return s.ServerPID != int64(s.PID) }

// Close ends the session, which frees its locks.
func (s *Session) Close() {
	if s.Pooled() {
		s.Send(s.SQL.Reset())
	}
	s.Conn.Close()
}

// Dialer opens sessions. It is safe for concurrent use.
type Dialer struct {
	Config        *pgx.ConnConfig
	BeforeConnect func(context.Context, *pgx.ConnConfig) error // may be nil
	Sequence      query.Sequence
	HostMemory    time.Duration // how long sessions start at a remembered host; see [DefaultHostMemory]

	probed      atomic.Bool // the pooler has passed the probe
	quarantined sync.WaitGroup

	first atomic.Pointer[rememberedHost] // may be nil
}

// rememberedHost is a host that was reached after a silent one. The next sessions start there, because
// an acquire may not have the time to wait for the silent host again.
type rememberedHost struct {
	host    pgurl.Host
	reached time.Time
}

// Dial opens and claims a session. It calls notify, which must not block, for each notification.
func (d *Dialer) Dial(ctx context.Context, t query.Timeout, notify func(string)) (*Session, error) {
	s, err := d.dial(ctx, t, notify)
	if wasReset(err) { // once, that is not an outage
		s, err = d.dial(ctx, t, notify)
	}
	if err != nil || s.ReadOnly { // that host may hide a better one, because pgx stops at the first that fits
		d.first.Store(nil)
	}
	return s, err
}

func (d *Dialer) dial(ctx context.Context, t query.Timeout, notify func(string)) (_ *Session, err error) {
	for range claimTries {
		s := &Session{SQL: query.Statements(rand.Int64())}
		probes := make(chan string, 64)
		s.Conn, err = d.connect(ctx, t.Label, func(payload string) {
			select {
			case probes <- payload:
			default:
			}
			notify(payload)
		})
		if err != nil {
			return nil, err
		}
		err = d.claim(ctx, s, t, probes)
		if err == nil {
			return s, nil
		}
		if errors.Is(err, errInUse) {
			d.quarantine(ctx, s.Conn)
			continue
		}
		s.Conn.Close()
		// PgBouncer can deliver a stray first reply, and the role's statement_timeout can cancel
		// the statement that lifts it.
		transient := errors.Is(err, wire.ErrUnexpectedReply) || pgerr.Code(err) == wire.QueryCanceled
		if !transient {
			break
		}
	}
	return nil, err
}

// wasReset reports whether a connection was closed or reset without a message from the server.
func wasReset(err error) bool {
	netErr, isNet := errors.AsType[net.Error](err)
	timedOut := isNet && netErr.Timeout()
	return pgerr.Network(err) == sqlerr.Disconnected && !timedOut
}

// connect sends only startup parameters that poolers and proxies accept.
func (d *Dialer) connect(ctx context.Context, label string, notify func(string)) (*wire.Conn, error) {
	config := d.Config.Copy()
	if config.ConnectTimeout == 0 {
		config.ConnectTimeout = SetupTimeout
	}
	if d.BeforeConnect != nil {
		ctx, cancel := context.WithTimeout(ctx, config.ConnectTimeout)
		defer cancel()
		if err := d.BeforeConnect(ctx, config); err != nil {
			return nil, fmt.Errorf("BeforeConnect: %w", err)
		}
	}
	if config.RuntimeParams == nil {
		config.RuntimeParams = make(map[string]string)
	}
	config.RuntimeParams["application_name"] = label
	config.RuntimeParams["client_encoding"] = "UTF8"
	if first := d.first.Load(); first != nil && time.Since(first.reached) < d.HostMemory {
		pgurl.TryFirst(&config.Config, first.host)
	}
	began := time.Now()
	conn, err := wire.Connect(ctx, &config.Config, notify)
	if err != nil {
		return nil, err
	}
	if metSilentHost := time.Since(began) >= config.ConnectTimeout; metSilentHost {
		d.first.Store(&rememberedHost{host: conn.Host, reached: time.Now()})
	}
	return conn, nil
}

// claim checks the server and any pooler before it changes a setting.
func (d *Dialer) claim(ctx context.Context, s *Session, t query.Timeout, probes <-chan string) error {
	server, standby, err := s.describe(ctx)
	switch {
	case err != nil:
		return err
	case server.Version < minVersion:
		return fmt.Errorf("PostgreSQL %d is not supported: version 14 or later is required", server.Version/10000)
	case standby && s.Pooled():
		return errReachedStandby
	case standby:
		return ErrStandby
	case s.Pooled() && !d.probed.Load():
		err := d.probe(ctx, s, t.Label, probes)
		if pgerr.Code(err) == wire.ReadOnlyTransaction { // only a standby refuses LISTEN and NOTIFY
			return errReachedStandby
		}
		if err != nil {
			return err
		}
		d.probed.Store(true)
	}
	if !s.Pooled() {
		s.Pipeline()
	}
	var idle int64
	err = scan(ctx, s.Conn, s.SQL.Claim(s.ServerPID, server, d.Sequence, t), &idle)
	switch {
	case pgerr.Code(err) == wire.DivisionByZero:
		return errInUse
	case err == nil && idle != t.Idle.Milliseconds():
		return errors.New("the server or a proxy ignores idle_session_timeout, so locks could not expire")
	}
	return err
}

// describe runs [query.Describe], and sets the session's fields.
func (s *Session) describe(ctx context.Context) (server query.Server, standby bool, err error) {
	defer limitSetup(s.Conn).Stop()
	reply := s.Send(query.Describe)
	if err := reply.Scan(ctx, &s.ServerPID, &server.Version, &standby, &s.ReadOnly, &s.LockTable); err != nil {
		return server, false, err
	}
	rows, err := reply.Rows(ctx)
	if len(rows) > 1 {
		err = rows[0].Scan(&server.PLpgSQL)
	}
	return server, standby, err
}

// ErrStandby reports a server that is in recovery.
var ErrStandby = errors.New("the server is a standby: connect to the primary " +
	"(with several hosts, add target_session_attrs=read-write)")

// ErrNoReply reports a server that has stopped responding.
var ErrNoReply = errors.New("the server did not reply in time")

// scan runs one setup statement.
func scan(ctx context.Context, conn *wire.Conn, sql string, dest ...any) error {
	defer limitSetup(conn).Stop()
	return conn.Send(sql).Scan(ctx, dest...)
}

// limitSetup aborts conn unless the timer is stopped within SetupTimeout.
func limitSetup(conn *wire.Conn) *time.Timer {
	return time.AfterFunc(SetupTimeout, func() { conn.Abort(ErrNoReply) })
}

// quarantine keeps a session with a dead client's locks out of the pooler's rotation, and silent,
// so that its idle timeout can end it.
func (d *Dialer) quarantine(ctx context.Context, conn *wire.Conn) {
	d.quarantined.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, quarantineLimit)
		defer cancel()
		select {
		case <-conn.Done():
		case <-ctx.Done():
		}
		conn.Close()
	})
}

// Wait waits for the Dialer's goroutines, which stop when the context passed to Dial ends.
func (d *Dialer) Wait() { d.quarantined.Wait() }
