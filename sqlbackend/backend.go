package sqlbackend

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
)

// openTimeout limits the statements that check the server and create the table.
const openTimeout = 10 * time.Second

// Options configures a Backend. The zero value is valid.
type Options struct {
	// Table is "name" or "schema.name". Only users of the same table exclude each other. The default
	// is public.locker_leases on PostgreSQL and locker_leases on MySQL.
	Table string
	// WithoutDDL makes New fail if the table is missing, instead of creating it. See [Schema].
	WithoutDDL bool
	// PollInterval is the longest pause between a waiter's reads. The default is 300 ms.
	PollInterval time.Duration
	// OwnsDB gives the pool to the Backend, which then discards idle connections that may be dead.
	// It closes the pool when it is closed, or when New fails.
	OwnsDB bool
	// Logger receives a warning if unused rows cannot be deleted. It may be nil.
	Logger *slog.Logger
}

// Backend is a [casbackend.Backend] on a table. It is also a [locker.Reviewer].
type Backend struct {
	*casbackend.Backend
	store *store
}

// New returns a Backend on db, which must connect to the primary. It creates the table if needed.
//
// Each statement borrows a connection from db. If the application can keep all of them busy,
// renewals wait and locks expire. In that case, open a second, small *sql.DB for the locks and
// set OwnsDB.
func New(ctx context.Context, db *sql.DB, dialect Dialect, opts Options) (*Backend, error) {
	if db == nil {
		return nil, backend.Wrap(string(dialect), "open", "", errors.New("the database is nil"))
	}
	b, err := open(ctx, db, dialect, opts)
	if err != nil && opts.OwnsDB {
		_ = db.Close() // err says more
	}
	return b, err
}

func open(ctx context.Context, db *sql.DB, dialect Dialect, opts Options) (*Backend, error) {
	statements, err := dialect.statements(opts.Table)
	if err != nil {
		return nil, backend.Wrap(string(dialect), "open", "", err)
	}
	s := &store{db: db, sql: statements, ownsDB: opts.OwnsDB}
	server, err := s.setUp(ctx, !opts.WithoutDDL)
	if errors.Is(err, context.DeadlineExceeded) {
		err = backend.Unavailable(err)
	}
	if err != nil {
		return nil, backend.Wrap(string(dialect), "open", "", err)
	}
	earlyFree := locker.EarlyFreeFailover
	if !server.durable {
		earlyFree |= locker.EarlyFreeRestart
	}
	cas, err := casbackend.New(ctx, s, casbackend.Options{
		Name:         string(dialect),
		PollInterval: opts.PollInterval,
		EarlyFree:    earlyFree,
		Fencing:      locker.FencingCrash,
		Logger:       opts.Logger,
	})
	if err != nil {
		return nil, err
	}
	return &Backend{Backend: cas, store: s}, nil
}

// setUp checks that the server can keep locks and that the table exists.
func (s *store) setUp(ctx context.Context, create bool) (settings, error) {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	server, err := s.settings(ctx)
	switch {
	case err != nil:
		return server, err
	case !server.autocommit:
		return server, errors.New("autocommit is off: add autocommit=1 to the data source name")
	case !server.writable:
		return server, backend.Unavailable(errors.New("the server is read-only: connect to the primary"))
	}
	if _, err = s.Get(ctx, floorKey); classify(err) != missingTable || !create {
		return server, err
	}
	// On PostgreSQL, IF NOT EXISTS can fail when another process creates the table at the same time.
	createErr := s.exec(ctx, s.sql.create)
	if _, err = s.Get(ctx, floorKey); err != nil && createErr != nil {
		err = createErr
	}
	return server, err
}
