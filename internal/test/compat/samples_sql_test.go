package compat

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/compat/sample"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend"
	"github.com/locker/locker/sqlbackend"
)

func TestPostgresSamples(t *testing.T) {
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	db := openDB(t, "pgx", server.URL)
	const reset = "DROP SCHEMA public CASCADE; CREATE SCHEMA public;"
	t.Run("advisory", func(t *testing.T) {
		sample.Run(t, "postgres", func(t *testing.T, s sample.Sample) sample.Store {
			loadSQL(t, db, reset, s)
			return sample.Store{URL: server.URL, Guard: inTx(db, pgbackend.GuardSQL)}
		})
	})
	t.Run("table", func(t *testing.T) {
		sample.Run(t, "postgres-table", func(t *testing.T, s sample.Sample) sample.Store {
			loadSQL(t, db, reset, s)
			url := strings.Replace(server.URL, "://", "+table://", 1)
			return sample.Store{URL: url, Guard: inTx(db, guardOf(sqlbackend.Postgres))}
		})
	})
}

func TestMariaDBSamples(t *testing.T) {
	server := servertest.MariaDB(t, servertest.MariaDBOptions{})
	db := openDB(t, "mysql", "root@tcp("+server.Addr+")/test?multiStatements=true")
	sample.Run(t, "mariadb", func(t *testing.T, s sample.Sample) sample.Store {
		loadSQL(t, db, "DROP DATABASE test; CREATE DATABASE test; USE test;", s)
		return sample.Store{URL: server.URL, Guard: inTx(db, guardOf(sqlbackend.MySQL))}
	})
}

func openDB(t *testing.T, driver, source string) *sql.DB {
	db, err := sql.Open(driver, source)
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// loadSQL runs reset, which empties the database, and then the sample's statements.
func loadSQL(t *testing.T, db *sql.DB, reset string, s sample.Sample) {
	script := reset + s.Data
	if s.HasTicket() {
		script += fmt.Sprintf("UPDATE locker_leases SET written_us = %d WHERE lock_key = 'report';", time.Now().UnixMicro())
	}
	_, err := db.ExecContext(t.Context(), script)
	must(t, err)
}

type txGuard func(ctx context.Context, tx *sql.Tx, key string, token uint64) error

func guardOf(dialect sqlbackend.Dialect) txGuard {
	return func(ctx context.Context, tx *sql.Tx, key string, token uint64) error {
		return sqlbackend.Guard(ctx, tx, dialect, key, token)
	}
}

// inTx implements sample.Store.Guard for the guard of a transaction.
func inTx(db *sql.DB, guard txGuard) func(context.Context, uint64) error {
	return func(ctx context.Context, token uint64) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		return guard(ctx, tx, sample.GuardKey, token)
	}
}
