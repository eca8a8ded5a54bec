package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"strings"
	"time"

	_ "github.com/locker/locker/sqlbackend/postgres"
)

var tableSystem = system{
	name:    "postgres-table",
	start:   postgresSystem.start,
	watch:   newPostgresMonitor,
	held:    1000,
	variant: "+table",
	peers: []peer{
		{name: ours, open: func(ctx context.Context, rawURL string, ttl time.Duration) (client, error) {
			return openLocker(ctx, strings.Replace(rawURL, "://", "+table://", 1), ttl)
		}},
		{name: "upsert", open: openUpsert, mute: true},
	},
	scenarios: []scenario{uncontended, handoff, roundTrips, goroutines, processes, waiting(1), uniqueKeys},
}

// upsert is the cheapest table lock: one statement takes a row and another deletes it. It has no
// renewal and no token.
type upsert struct {
	db  *sql.DB
	ttl time.Duration
}

func openUpsert(ctx context.Context, rawURL string, ttl time.Duration) (client, error) {
	db, err := sql.Open("pgx", rawURL)
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(8) // sqlbackend's default
	db.SetMaxIdleConns(8)
	_, err = db.ExecContext(ctx, `SELECT pg_advisory_xact_lock(0);
		CREATE TABLE IF NOT EXISTS bench_locks (name text PRIMARY KEY, owner text, expires timestamptz)`)
	return upsert{db, ttl}, err
}

func (c upsert) lock(ctx context.Context, key string) (held, error) {
	const take = `INSERT INTO bench_locks VALUES ($1, $2, now() + make_interval(secs => $3))
		ON CONFLICT (name) DO UPDATE SET owner = $2, expires = excluded.expires WHERE bench_locks.expires < now()`
	owner := rand.Text()
	unlock := func() error {
		_, err := c.db.ExecContext(context.WithoutCancel(ctx), `DELETE FROM bench_locks WHERE name = $1 AND owner = $2`, key, owner)
		return err
	}
	for {
		result, err := c.db.ExecContext(ctx, take, key, owner, c.ttl.Seconds())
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
