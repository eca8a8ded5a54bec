package main

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"net/url"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/locker/locker/internal/test/servertest"
	_ "github.com/locker/locker/pgbackend"
)

var postgresSystem = system{
	name:      "postgres",
	start:     func(ctx context.Context) (string, func() error, error) { return startPostgres(ctx) },
	watch:     newPostgresMonitor,
	reference: "pg_advisory_lock",
	targets:   budget(0.8),
	peers: []peer{
		{name: ours, open: openLocker},
		{name: "locker-no-sequence", open: func(ctx context.Context, rawURL string, ttl time.Duration) (client, error) {
			u, err := url.Parse(rawURL)
			if err != nil {
				return nil, err
			}
			query := u.Query()
			query.Set("ddl", "false")
			query.Set("sequence", "public.none")
			u.RawQuery = query.Encode()
			return openLocker(ctx, u.String(), ttl)
		}},
		{name: "pg_advisory_lock", open: openAdvisory, mute: true},
		{name: tickerName, open: openAdvisoryTicker},
	},
}

func startPostgres(ctx context.Context, args ...string) (string, func() error, error) {
	s, err := servertest.StartPostgres(ctx, servertest.PostgresOptions{Args: append([]string{
		"-c", "max_locks_per_transaction=1536", "-c", "cluster_name=" + privateServer,
		"-c", "shared_preload_libraries=pg_stat_statements", "-c", "pg_stat_statements.max=100000",
	}, args...)})
	if err != nil {
		return "", nil, err
	}
	return s.URL, s.Stop, nil
}

// advisory is what programs write by hand: a connection of a pool takes a lock and keeps it. There is neither a TTL nor a token.
type advisory struct{ pool *pgxpool.Pool }

func openAdvisory(ctx context.Context, rawURL string, _ time.Duration) (client, error) {
	config, err := pgxpool.ParseConfig(rawURL)
	if err != nil {
		return nil, err
	}
	config.MaxConns = 64 // room for every goroutine of a scenario
	pool, err := pgxpool.NewWithConfig(ctx, config)
	return &advisory{pool}, err
}

func (c *advisory) lock(ctx context.Context, key string) (held, error) {
	hash := fnv.New64a()
	_, _ = hash.Write([]byte(key))
	id := int64(hash.Sum64())
	conn, err := c.pool.Acquire(ctx)
	if err != nil {
		return held{}, fmt.Errorf("a connection of the pool: %w", err)
	}
	if _, err := conn.Exec(ctx, "SELECT pg_advisory_lock($1)", id); err != nil {
		conn.Release()
		return held{}, err
	}
	return held{unlock: func() error {
		defer conn.Release()
		var done bool
		err := conn.QueryRow(context.WithoutCancel(ctx), "SELECT pg_advisory_unlock($1)", id).Scan(&done)
		if err == nil && !done {
			err = errors.New("unlock: not done")
		}
		return err
	}}, nil
}

func (c *advisory) close() error {
	c.pool.Close()
	return nil
}

type postgresMonitor struct {
	conn    *pgx.Conn
	private bool // the server is this program's own
}

func newPostgresMonitor(ctx context.Context, rawURL string) (monitor, error) {
	conn, err := pgx.Connect(ctx, rawURL)
	if err != nil {
		return nil, err
	}
	m := &postgresMonitor{conn: conn}
	if err = conn.QueryRow(ctx, "SELECT current_setting('cluster_name') = $1", privateServer).Scan(&m.private); err == nil && m.private {
		err = m.do(ctx, "CREATE EXTENSION IF NOT EXISTS pg_stat_statements")
	}
	if err = errors.Join(err, m.track(ctx, "none")); err != nil {
		return nil, errors.Join(err, m.close())
	}
	return m, nil
}

// privateServer is the name of one that may be reconfigured.
const privateServer = "bench"

// track says which statements the server counts. It is slower when it does. On others than private servers that is left as it is.
func (m *postgresMonitor) track(ctx context.Context, what string) error {
	if !m.private {
		return nil
	}
	return m.do(ctx, "ALTER SYSTEM SET pg_stat_statements.track = "+what, "SELECT pg_reload_conf()")
}

func (m *postgresMonitor) do(ctx context.Context, statements ...string) error {
	for _, sql := range statements {
		if _, err := m.conn.Exec(ctx, sql, pgx.QueryExecModeSimpleProtocol); err != nil {
			return fmt.Errorf("%s: %w", sql, err)
		}
	}
	return nil
}

func (m *postgresMonitor) close() error { return m.conn.Close(context.Background()) }

func (m *postgresMonitor) version(ctx context.Context) (version string, err error) {
	err = m.conn.QueryRow(ctx, "SELECT split_part(current_setting('server_version'), ' ', 1)").Scan(&version)
	return version, err
}

func (m *postgresMonitor) connections(ctx context.Context) (n int, err error) {
	err = m.conn.QueryRow(ctx, "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'").Scan(&n)
	return n, err
}

// commands has the server count statements. (Its counters of transactions leave out those that touch no table, as most of advisory
// locks. Heartbeats of this library, and most of its releases, are messages without a statement.)
func (m *postgresMonitor) commands(ctx context.Context, span time.Duration) (int64, error) {
	if err := m.track(ctx, "top"); err != nil {
		return 0, err
	}
	const count = "SELECT coalesce(sum(calls), 0)::int8 FROM pg_stat_statements WHERE query !~ 'pg_stat_statements|pg_reload_conf'"
	var before, after int64
	if err := m.conn.QueryRow(ctx, count).Scan(&before); err != nil {
		return 0, fmt.Errorf("count statements (the extension pg_stat_statements is needed): %w", err)
	}
	settle(ctx, span)
	if err := m.conn.QueryRow(ctx, count).Scan(&after); err != nil {
		return 0, fmt.Errorf("count statements: %w", err)
	}
	return max(0, after-before), m.track(ctx, "none")
}
