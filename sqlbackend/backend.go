package sqlbackend

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgpublication"
	"github.com/locker/locker/internal/backend/sqlerr"
	"github.com/locker/locker/sqlbackend/internal/dberr"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

// openTimeout limits the statements that check the server and create the table.
const openTimeout = 10 * time.Second

// Options configures a Backend. The zero value is valid.
type Options struct {
	// Table is "name" or "schema.name". Only users of the same table exclude each other. The default
	// is public.locker_leases on PostgreSQL and locker_leases on MySQL.
	Table string
	// WithoutDDL makes a missing table an error, instead of creating it. See [Schema].
	WithoutDDL bool
	// PollInterval is the longest pause between a waiter's reads. The default is 300 ms.
	PollInterval time.Duration
	// OwnsDB gives the pool to the Backend, which then discards idle connections that may be dead,
	// and raises the idle limit to the connections that it uses. It closes the pool when it is closed,
	// or when New fails.
	OwnsDB bool
	// Logger receives a warning if unused rows cannot be deleted, or if PostgreSQL's configuration
	// stops waiting for its synchronous standby. Nil means [slog.Default].
	Logger *slog.Logger
}

// Backend is a [casbackend.Backend] on a table. It is also a [locker.BatchInspector], a
// [locker.Reviewer] and a [locker.TxRecordStore].
type Backend struct {
	*casbackend.Backend
	store *store
}

// New returns a Backend on db, which must connect to the primary. It creates the table if needed.
//
// Each statement borrows a connection from db, so set its limit first: the locks use at most half
// of the connections, or 16 if there is no limit. If you run jobs, allow four or more, so that a
// job's record cannot delay renewals.
//
// If the application keeps every connection busy for two thirds of the TTL, its locks expire. If
// that can happen, open a second, small *sql.DB for the locks and set OwnsDB.
//
// # Drivers
//
// On PostgreSQL, locks, jobs, guards and a restart are tested with pgx, pgxpool, lib/pq 1.10.4,
// Bun's pgdriver and GORM. On MySQL, only go-sql-driver/mysql is tested.
//
//   - With pgx, set default_query_exec_mode=exec. Prepared statements fail behind some poolers, and
//     a plan made for a nearly empty table can scan it for seconds once it has grown. Make
//     stdlib.OptionShouldPing return false to save a round trip.
//   - Prefer pgx to lib/pq. With lib/pq, a silent connection is never given up, and Close then hangs.
//   - With Bun's pgdriver, keep its ReadTimeout, because nothing else ends a statement on a silent
//     connection. Close waits that long.
//   - With go-sql-driver/mysql, set interpolateParams=true to save a round trip, and autocommit=1 if
//     the server's default is 0.
//
// With any driver, set lock_timeout, or lock_wait_timeout and innodb_lock_wait_timeout, to end the
// statements of a client that has exited or given up. Without them, those statements can pile up
// behind a locked table. A URL sets them to about 5 s.
//
// # A pgxpool
//
// A db from pgx's stdlib.OpenDBFromPool hides its pool's size, so the locks can take the whole pool.
// Behind a locked table they keep it, and your own queries wait. Pass the size to db.SetMaxOpenConns
// before New, and do not set OwnsDB.
//
// After a switchover, a call closes the read-only connections that it gets from a pgxpool: about as
// many as that limit, or 16 without one. If the pool has more, calls fail until all are closed. So
// do renewals, and a limit far below the pool's size can therefore cost held locks.
//
// If you wrap pgx's connector, its connections need a method "Raw() driver.Conn" to be closed.
// Otherwise call the pool's Reset yourself.
//
// # Session settings
//
// Settings that the application leaves on a connection, such as USE or autocommit=0, do not affect
// the locks. On MySQL that protection costs a round trip per statement, and on MariaDB none. The one
// exception is SET timestamp: never run it on a MySQL pool that the locks share, because it changes
// the clock that decides when they expire.
//
// On PostgreSQL, the locks' writes always wait for the disk, and for a synchronous standby unless the
// server's own configuration skips it. If your sessions have set a higher synchronous_commit than their
// default when you call New, the locks use that level, and keep it even if you later lower the server's.
func New(ctx context.Context, db *sql.DB, dialect Dialect, opts Options) (*Backend, error) {
	if db == nil {
		return nil, backend.Wrap(string(dialect), "open", "", errors.New("the database is nil"))
	}
	statements, err := dialect.statements(strings.Clone(opts.Table))
	s := &store{pool: pool.New(db, opts.OwnsDB, statements.activity), sql: statements, ownsDB: opts.OwnsDB, mayCreate: !opts.WithoutDDL}
	s.logger = cmp.Or(opts.Logger, slog.Default())
	s.durability.logger = s.logger
	var b *Backend
	if err != nil {
		err = backend.Wrap(string(dialect), "open", "", err)
	} else {
		b, err = open(ctx, s, dialect, opts)
	}
	if err != nil {
		_ = s.Close() // err says more
		return nil, err
	}
	s.pool.ShrinkIfFromURL(ctx)
	return b, nil
}

func open(ctx context.Context, s *store, dialect Dialect, opts Options) (*Backend, error) {
	server, err := s.setUp(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = backend.Unavailable(err)
	}
	if err != nil {
		return nil, backend.Wrap(string(dialect), "open", "", err)
	}
	earlyFree := locker.EarlyFreeFailover
	if !server.durable() {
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

// RefusesFor implements [locker.Refuser].
func (b *Backend) RefusesFor(l locker.Locker) bool { return l == b }

// TransfersFor implements [locker.Transferer].
func (b *Backend) TransfersFor(t locker.Transferer) bool { return t == locker.Transferer(b) }

// BatchLimit implements [locker.BatchExtender].
func (b *Backend) BatchLimit(l locker.Locker) int {
	if l != locker.Locker(b) {
		return 0
	}
	return b.Backend.BatchLimit(b.Backend)
}

// InspectsFor implements [locker.BatchInspector].
func (b *Backend) InspectsFor(i locker.Inspector) bool { return i == locker.Inspector(b) }

// InspectTokens implements [locker.BatchInspector].
func (b *Backend) InspectTokens(ctx context.Context, keys []string) ([]uint64, error) {
	tokens, err := b.store.tokens(ctx, keys)
	return tokens, backend.Wrap(b.Capabilities().Backend, "inspect", "", err)
}

// setUp fits the statements to the server, and checks that it can keep locks and has the table.
func (s *store) setUp(ctx context.Context) (settings, error) {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	server, err := s.settings(ctx)
	if err == nil && s.sql.schema == "" { // USE must not move the tables
		s.sql.schema, err = s.mysqlDatabase(ctx)
	}
	if err == nil {
		err = s.findLeasesKey(ctx)
	}
	s.sql.trust = s.sql.trustFor(server, s.ownsDB)
	s.sql.access = server.rowAccess()
	s.sql.putAccess = server.putAccess()
	s.sql.joinHint = server.joinHint()
	s.sql.catchUp = server.catchUp(s.ownsDB)
	s.sql = s.sql.expanded()
	s.setUpGroups()
	s.durability.atOpen = server.commitLevel()
	s.pool.FitTo(pool.Server{IsPostgres: server.isPostgres(), FollowsDefault: server.followsDefault()})
	s.records = s.sql.recordStatements()
	if err != nil {
		return nil, s.explain(err)
	}
	_, err = s.Get(ctx, floorKey)
	missing := dberr.Classify(err) == sqlerr.MissingTable
	if missing && s.wouldPublish(ctx, s.sql.table) {
		return nil, pgpublication.Refuse(err)
	}
	if !missing || !s.mayCreate {
		return server, explainForeign(err, s.sql.table)
	}
	// On PostgreSQL, IF NOT EXISTS can fail when another process creates the table at the same time.
	createErr := s.explain(s.createTable(ctx, s.sql.create))
	_, err = s.Get(ctx, floorKey)
	if err != nil && createErr != nil {
		err = createErr
	}
	return server, err
}

// setUpGroups says which statements can be shared. Except for renewals, which wait for no row, a member's
// name is its key. So those statements write no row twice, and lock rows in the same order in every process.
func (s *store) setUpGroups() {
	s.grantGroups = pool.NewGrouper(s.pool, pool.Rules[backend.Grant, grantReply]{
		Priority: pool.Reading, MustWait: s.pool.Busy, Send: s.sendGrantGroup, Undo: s.undoGrants,
	})
	s.readGroups = pool.NewGrouper(s.pool, pool.Rules[string, casbackend.Entry]{
		Priority: pool.Reading, MustWait: s.busyButFast, Send: s.sendReadGroup, Limit: s.readLimit,
	})
	s.insertGroups = pool.NewGrouper(s.pool, pool.Rules[write, struct{}]{
		Priority: pool.Writing, MustWait: s.sharesWrites, Send: s.sendInsertGroup, Undo: s.undoInserts,
	})
	s.releaseGroups = pool.NewGrouper(s.pool, pool.Rules[write, struct{}]{
		Priority: pool.Writing, MustWait: s.sharesWrites, Send: s.sendReleaseGroup,
	})
	s.renewalGroups = pool.NewGrouper(s.pool, pool.Rules[renewalBatch, []casbackend.Version]{
		Priority: pool.Renewing, MustWait: s.sharesRenewals, Await: s.pool.AwaitReuse, Send: s.sendRenewalGroup,
	})
}

func (s *store) createTable(ctx context.Context, statement string) error {
	_, err := trusted(ctx, s, pool.Writing, func(c pool.Session) (int64, error) {
		if err := verify(c, s.sql.selectState()); err != nil {
			return 0, err
		}
		return c.Exec(statement)
	})
	return err
}

// wouldPublish reports whether creating a table could stop the application's logical replication.
func (s *store) wouldPublish(ctx context.Context, table string) bool {
	return pgpublication.WouldCover(table, func(query string) bool { return s.postgresSays(ctx, query) })
}
