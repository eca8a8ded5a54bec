// Package opener holds what the PostgreSQL and MySQL URLs have in common.
package opener

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/urlparam"
	"github.com/locker/locker/sqlbackend"
	"github.com/locker/locker/sqlbackend/internal/dberr"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

// Limits for the connections that a URL opens.
const (
	ConnectTimeout = 5 * time.Second // includes the handshake
	// LockWait is how long the server lets a statement wait for a row or a table. It also ends the
	// statements of a client that has exited. Two waits just fit in the 10 s that casbackend allows,
	// so that a longer stall ends in a refusal, which needs no clean-up. MySQL takes whole
	// seconds, so there the second wait outlasts the call, which is then withdrawn.
	LockWait = 4900 * time.Millisecond

	maxIdleTime = time.Minute      // closes a connection before a firewall drops it silently
	maxLifetime = 10 * time.Minute // follows a change of DNS
)

// Settings are the values of the shared URL parameters.
type Settings struct {
	// SeveralHosts means that the connector tries hosts in turn, each with a time limit of its own.
	SeveralHosts bool

	opts     sqlbackend.Options
	ddl      bool
	maxConns int
}

// New returns the default settings, and the parameters that change them.
func New(logger *slog.Logger) (*Settings, urlparam.Set) {
	s := &Settings{opts: sqlbackend.Options{OwnsDB: true, Logger: logger}, ddl: true, maxConns: 8}
	return s, urlparam.Set{
		"table":     urlparam.String(&s.opts.Table),
		"poll":      urlparam.Duration(&s.opts.PollInterval),
		"ddl":       urlparam.Bool(&s.ddl),
		"max_conns": urlparam.Int(&s.maxConns, 2),
	}
}

// Connector is a driver's connector that knows its errors.
type Connector interface {
	driver.Connector

	// LoginRefused reports whether an error of Connect comes from a running server that has turned the
	// client away, because of its credentials or a limit on connections.
	LoginRefused(err error) bool
}

// Open returns a backend with a pool of its own.
func (s *Settings) Open(ctx context.Context, connector Connector, dialect sqlbackend.Dialect) (locker.Locker, error) {
	db := sql.OpenDB(&spareConnector{Connector: connector})
	db.SetMaxOpenConns(s.maxConns)
	db.SetMaxIdleConns(s.maxConns)
	db.SetConnMaxIdleTime(maxIdleTime)
	db.SetConnMaxLifetime(maxLifetime)
	if s.SeveralHosts {
		if err := findHost(ctx, db); err != nil {
			_ = db.Close() // err says more
			return nil, backend.Wrap(string(dialect), "open", "", backend.Refused(err))
		}
	}
	s.opts.WithoutDDL = !s.ddl
	b, err := sqlbackend.New(pool.MarkFromURL(ctx), db, dialect, s.opts)
	if err != nil {
		return nil, err
	}
	return b, nil
}

// findHost leaves a first connection in db. Only ctx limits it, because silent hosts could use up the
// time that sqlbackend.New allows.
func findHost(ctx context.Context, db *sql.DB) error {
	conn, err := db.Conn(ctx)
	switch {
	case err == nil:
		return conn.Close()
	case errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil:
		return fmt.Errorf("%w: no connection in time: %v", locker.ErrUnavailable, err) //nolint:errorlint // it is not the caller's deadline
	case errors.Is(err, context.DeadlineExceeded), dberr.Classify(err).Outage():
		return backend.Unavailable(err)
	}
	return err
}
