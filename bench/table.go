package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker"
	"github.com/locker/locker/sqlbackend"
	_ "github.com/locker/locker/sqlbackend/postgres"
)

var tableSystem = system{
	name:      "postgres-table",
	start:     postgresSystem.start,
	watch:     newPostgresMonitor,
	reference: "upsert",
	held:      1000,
	variant:   "+table",
	targets:   slices.Concat(tableBudget, groupBudget, heldBudget),
	peers:     tablePeers,
}

// durableTableSystem waits for the disk at each commit, as users' servers do.
var durableTableSystem = system{
	name:      "postgres-table-fsync",
	start:     startDurablePostgres,
	watch:     newPostgresMonitor,
	reference: "upsert",
	targets:   groupBudget,
	reports:   []string{uncontended.name},
	peers:     tablePeers,
}

var tablePeers = []peer{
	{name: ours, open: func(ctx context.Context, rawURL string, ttl time.Duration) (client, error) {
		return openLocker(ctx, strings.Replace(rawURL, "://", "+table://", 1), ttl)
	}},
	{name: "upsert", open: openUpsert, mute: true},
	{name: "statements", open: openStatements("exec"), mute: true},
	{name: "statements-prepared", open: openStatements("cache_statement"), mute: true},
	{name: tickerName, open: openTableTicker},
}

// startDurablePostgres starts a server in TMPDIR, or else in /var/tmp. Without TMPDIR, servertest would
// choose a directory in memory, where fsync costs nothing.
func startDurablePostgres(ctx context.Context) (string, func() error, error) {
	if _, chosen := os.LookupEnv("TMPDIR"); !chosen {
		if err := os.Setenv("TMPDIR", "/var/tmp"); err != nil {
			return "", nil, err
		}
		defer os.Unsetenv("TMPDIR")
	}
	return startPostgres(ctx, "-c", "fsync=on")
}

// upsert is the cheapest table lock: one statement takes a row and another deletes it. It has no
// renewal and no token.
type upsert struct {
	db   *sql.DB
	ttl  time.Duration
	take string // its arguments are a key, an owner and a TTL in seconds
	free string // its arguments are a key and an owner
}

func openUpsert(ctx context.Context, rawURL string, ttl time.Duration) (client, error) {
	db, err := sql.Open("pgx", rawURL)
	if err != nil {
		return nil, err
	}
	return upsert{
		db: db, ttl: ttl,
		take: `INSERT INTO bench_locks VALUES ($1, $2, now() + make_interval(secs => $3))
			ON CONFLICT (name) DO UPDATE SET owner = $2, expires = excluded.expires WHERE bench_locks.expires < now()`,
		free: `DELETE FROM bench_locks WHERE name = $1 AND owner = $2`,
	}.setUp(ctx, `SELECT pg_advisory_xact_lock(0);
		CREATE TABLE IF NOT EXISTS bench_locks (name text PRIMARY KEY, owner text, expires timestamptz)`)
}

// setUp sizes the pool and creates the table.
func (c upsert) setUp(ctx context.Context, create string) (client, error) {
	c.db.SetMaxOpenConns(8) // sqlbackend's default
	c.db.SetMaxIdleConns(8)
	_, err := c.db.ExecContext(ctx, create)
	return c, err
}

func (c upsert) lock(ctx context.Context, key string) (held, error) {
	owner := rand.Text()
	unlock := func() error {
		_, err := c.db.ExecContext(context.WithoutCancel(ctx), c.free, key, owner)
		return err
	}
	for {
		result, err := c.db.ExecContext(ctx, c.take, key, owner, c.ttl.Seconds())
		if err != nil {
			return held{}, err
		}
		if rows, err := result.RowsAffected(); err != nil || rows > 0 {
			return held{unlock: unlock}, err
		}
		settle(ctx, 250*time.Millisecond)
	}
}

func (c upsert) close() error { return c.db.Close() }

// statements is the floor for table locks: sqlbackend's grant and release, sent without the library.
type statements struct {
	db             *sql.DB
	ttl            time.Duration
	grant, release string
}

// openStatements takes one of pgx's query modes. With "exec", as behind a pooler, every statement is planned anew.
func openStatements(mode string) func(context.Context, string, time.Duration) (client, error) {
	return func(ctx context.Context, rawURL string, ttl time.Duration) (client, error) {
		config, err := pgx.ParseConfig(rawURL + "&default_query_exec_mode=" + mode)
		if err != nil {
			return nil, err
		}
		c := statements{ttl: ttl}
		if c.grant, c.release, err = recordStatements(ctx, *config); err != nil {
			return nil, err
		}
		c.db = stdlib.OpenDB(*config)
		c.db.SetMaxOpenConns(8)
		c.db.SetMaxIdleConns(8)
		return c, nil
	}
}

// lastStatement is a pgx.QueryTracer.
type lastStatement struct {
	mu   sync.Mutex
	text string
}

func (l *lastStatement) TraceQueryStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = data.SQL
	return ctx
}

func (*lastStatement) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func (l *lastStatement) get() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text
}

// recordStatements takes one lock to learn what the backend sends.
func recordStatements(ctx context.Context, config pgx.ConnConfig) (grant, release string, err error) {
	last := new(lastStatement)
	config.Tracer = last
	b, err := sqlbackend.New(ctx, stdlib.OpenDB(config), sqlbackend.Postgres, sqlbackend.Options{OwnsDB: true})
	if err != nil {
		return "", "", err
	}
	defer b.Close()
	lease, err := b.Acquire(ctx, locker.Request{Key: rand.Text(), ID: rand.Text(), TTL: time.Minute})
	if err != nil {
		return "", "", err
	}
	grant = last.get()
	err = b.Release(ctx, lease)
	return grant, last.get(), err
}

func (c statements) lock(ctx context.Context, key string) (held, error) {
	version, id, none := rand.Text(), rand.Text(), []byte{}
	for {
		now := time.Now().UnixMicro()
		var granted sql.NullString
		var skip any
		err := c.db.QueryRowContext(ctx, c.grant, []byte(key), id, none, int64(c.ttl), version, now).
			Scan(&skip, &skip, &skip, &skip, &skip, &skip, &skip, &skip, &skip, &granted)
		if err != nil {
			return held{}, err
		}
		if granted.Valid {
			return held{unlock: func() error { return c.unlock(context.WithoutCancel(ctx), key, version, id, now) }}, nil
		}
		settle(ctx, 250*time.Millisecond)
	}
}

// unlock repeats the release, which skips the row while a losing grant has it locked.
func (c statements) unlock(ctx context.Context, key, version, id string, token int64) error {
	for start := time.Now(); time.Since(start) < c.ttl; {
		result, err := c.db.ExecContext(ctx, c.release, rand.Text(), id, []byte{}, token, 0, []byte(key), version)
		if err != nil {
			return err
		}
		if rows, err := result.RowsAffected(); err != nil || rows == 1 {
			return err
		}
	}
	return errors.New("the release changed no row")
}

func (c statements) close() error { return c.db.Close() }
