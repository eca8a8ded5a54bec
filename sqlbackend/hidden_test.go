package sqlbackend_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

// demotablePool is a pgxpool.Pool whose sessions can be made read-only.
type demotablePool struct {
	*pgxpool.Pool
	noPrimary atomic.Bool // new sessions are read-only too
}

func newDemotablePool(t *testing.T, d database, size int) *demotablePool {
	t.Helper()
	config, err := pgxpool.ParseConfig(fmt.Sprint(d.server.URL, "&pool_max_conns=", size))
	check(t, err)
	p := new(demotablePool)
	config.BeforeConnect = func(_ context.Context, c *pgx.ConnConfig) error {
		c.RuntimeParams["default_transaction_read_only"] = fmt.Sprint(p.noPrimary.Load())
		return nil
	}
	p.Pool, err = pgxpool.NewWithConfig(t.Context(), config)
	check(t, err)
	t.Cleanup(p.Close)
	return p
}

// demote fills the pool with read-only sessions, as a switchover does.
func (p *demotablePool) demote(t *testing.T) {
	t.Helper()
	for range p.Config().MaxConns {
		conn, err := p.Acquire(t.Context())
		check(t, err)
		defer conn.Release()
		_, err = conn.Exec(t.Context(), "SET default_transaction_read_only = on")
		check(t, err)
	}
}

// wrappingConnector replaces the connections of a driver, as instrumentation does.
type wrappingConnector struct {
	driver.Connector
	wrap func(driver.Conn) driver.Conn
}

func (c wrappingConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return c.wrap(conn), nil
}

type (
	opaqueConn struct{ driver.Conn }
	tracedConn struct{ driver.Conn }
)

func (c tracedConn) Raw() driver.Conn { return c.Conn }

func (p *demotablePool) backend(t *testing.T, wrap func(driver.Conn) driver.Conn, opts sqlbackend.Options) *sqlbackend.Backend {
	t.Helper()
	db := sql.OpenDB(wrappingConnector{stdlib.GetPoolConnector(p.Pool), wrap})
	db.SetMaxIdleConns(0)
	t.Cleanup(func() { _ = db.Close() })
	b, err := sqlbackend.New(t.Context(), db, sqlbackend.Postgres, opts)
	check(t, err)
	t.Cleanup(func() { _ = b.Close() })
	return b
}

func TestPgxPoolAfterSwitchover(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startPostgres(t)
	plain := func(c driver.Conn) driver.Conn { return c }
	for name, tt := range map[string]struct {
		size  int
		limit int // of the *sql.DB
		wrap  func(driver.Conn) driver.Conn
		opts  sqlbackend.Options
	}{
		"large":        {size: 40, limit: 40, wrap: plain},
		"unknown size": {size: 16, wrap: plain},
		"owned":        {size: 4, wrap: plain, opts: sqlbackend.Options{OwnsDB: true}},
		"traced":       {size: 4, wrap: func(c driver.Conn) driver.Conn { return tracedConn{c} }},
	} {
		t.Run(name, func(t *testing.T) {
			pool := newDemotablePool(t, d, tt.size)
			b := pool.backend(t, tt.wrap, tt.opts)
			b.DB().SetMaxOpenConns(tt.limit)
			held := acquire(t, b, name)
			pool.demote(t)
			_, err := b.Extend(t.Context(), held)
			check(t, err)
			if idle := b.DB().Stats().Idle; idle > 0 {
				t.Fatalf("the locks keep %d idle connections from the application", idle)
			}
			pool.demote(t)
			acquire(t, b, name+"/next")
		})
	}
	t.Run("larger than assumed", func(t *testing.T) {
		pool := newDemotablePool(t, d, 40)
		b := pool.backend(t, plain, sqlbackend.Options{})
		pool.demote(t)
		for range 2 {
			if _, err := b.Store().Get(t.Context(), "larger"); err != nil {
				wantError(t, err, "read-only")
			}
		}
		acquire(t, b, "larger")
	})
	t.Run("no primary", func(t *testing.T) {
		pool := newDemotablePool(t, d, 4)
		b := pool.backend(t, plain, sqlbackend.Options{})
		pool.noPrimary.Store(true)
		pool.demote(t)
		wantFewTries(t, pool, b)
	})
	t.Run("connections that cannot be closed", func(t *testing.T) {
		pool := newDemotablePool(t, d, 4)
		b := pool.backend(t, func(c driver.Conn) driver.Conn { return opaqueConn{c} }, sqlbackend.Options{})
		pool.demote(t)
		for range 20 { // these use up the repeats that all statements share
			_, err := b.Store().Get(t.Context(), "k")
			wantError(t, err, "read-only")
		}
		wantFewTries(t, pool, b)
	})
}

// The backend sees no dial here. Nor does it on a busy pgxpool, where the application makes them all.
func TestLoginsOnReadOnlyServer(t *testing.T) {
	t.Parallel()
	d := startPostgres(t)
	config, err := pgx.ParseConfig(d.server.URL)
	check(t, err)
	config.DialFunc = func(_ context.Context, network, addr string) (net.Conn, error) {
		return new(net.Dialer).DialContext(t.Context(), network, addr)
	}
	for limit, want := range map[int]int64{0: 17, 4: 5} {
		var demoted atomic.Bool
		var logins atomic.Int64
		db := stdlib.OpenDB(*config, stdlib.OptionBeforeConnect(func(_ context.Context, c *pgx.ConnConfig) error {
			if demoted.Load() {
				logins.Add(1)
				c.RuntimeParams = map[string]string{"default_transaction_read_only": "on"}
			}
			return nil
		}))
		db.SetMaxIdleConns(0)
		db.SetMaxOpenConns(limit)
		b, err := sqlbackend.New(t.Context(), db, sqlbackend.Postgres, sqlbackend.Options{})
		check(t, err)
		demoted.Store(true)
		_, err = b.Store().Get(t.Context(), "k")
		wantError(t, err, "read-only")
		if got := logins.Load(); got > want {
			t.Errorf("with a limit of %d connections, a statement caused %d logins, want at most %d", limit, got, want)
		}
		check(t, errors.Join(b.Close(), db.Close()))
	}
}

// wantFewTries checks that once a statement has failed for good, the next is repeated only once.
func wantFewTries(t *testing.T, pool *demotablePool, b *sqlbackend.Backend) {
	t.Helper()
	var before int64
	for range 2 {
		before = pool.Stat().AcquireCount()
		if _, err := b.Store().Get(t.Context(), "k"); !errors.Is(err, locker.ErrUnavailable) {
			t.Fatalf("got %v, want an outage", err)
		}
	}
	if tries := pool.Stat().AcquireCount() - before; tries > 2 {
		t.Errorf("the statement took %d connections", tries)
	}
}

// This is the set-up of ExampleNew_pgxpool.
func TestPgxPoolKeepsItsShare(t *testing.T) {
	t.Parallel()
	d := startPostgres(t)
	pool := newDemotablePool(t, d, 4)
	db := stdlib.OpenDBFromPool(pool.Pool)
	defer db.Close()
	db.SetMaxOpenConns(int(pool.Config().MaxConns))
	b := onPool(t, db)
	held := acquire(t, b, "held")

	tx, err := d.BeginTx(t.Context(), nil)
	check(t, err)
	_, err = tx.Exec("LOCK TABLE locker_leases")
	check(t, err)
	failAll(t.Context(), b, held, time.Second)
	const half, watchdog = 2, 1 // the watchdog borrows a connection for a moment
	if taken := pool.Stat().AcquiredConns(); taken > half+watchdog {
		t.Errorf("the locks keep %d of 4 connections after their callers have left", taken)
	}
	check(t, tx.Rollback())
}
