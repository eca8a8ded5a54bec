// Package pgtest runs the conformance suite on pgbackend. The servers may be local processes or
// containers.
package pgtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	_ "github.com/jackc/pgx/v5/stdlib" // servertest logs in through database/sql

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend"
)

// serveURL is the environment variable that makes a test binary serve Lockers for that URL, as a
// child process of the conformance suite.
const serveURL = "LOCKER_PGTEST_SERVE"

// Serve must be the first call in TestMain. In a child process of the conformance suite, it does
// not return.
func Serve() {
	url := os.Getenv(serveURL)
	if url == "" {
		return
	}
	if err := conformance.Serve(context.Background(), Opener(url)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// Process returns a function that runs this binary as a child process of the suite.
func Process(rawURL string) func(context.Context) *exec.Cmd {
	return func(ctx context.Context) *exec.Cmd {
		cmd := exec.CommandContext(ctx, os.Args[0])
		cmd.Env = append(os.Environ(), serveURL+"="+rawURL)
		return cmd
	}
}

// Opener returns the function that opens the suite's Lockers. It labels the sessions of waiters, so
// that they can be partitioned separately.
func Opener(rawURL string) func(context.Context, *conformance.Network) (locker.Locker, error) {
	return func(ctx context.Context, net *conformance.Network) (locker.Locker, error) {
		net.LabelBy(func(written []byte) string {
			if bytes.Contains(written, []byte("locker wait ")) {
				return "notify"
			}
			return ""
		})
		return locker.OpenLocker(ctx, rawURL, locker.Config{Dial: net.DialContext})
	}
}

// Open opens a Backend with its own connections, and closes it when the test ends.
func Open(tb testing.TB, rawURL string, cfg locker.Config) *pgbackend.Backend {
	tb.Helper()
	l, err := locker.OpenLocker(tb.Context(), rawURL, cfg)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := l.Close(); err != nil {
			tb.Errorf("close: %v", err)
		}
	})
	return l.(*pgbackend.Backend)
}

// Harness returns a harness that injects faults into the server. The string more is appended to the
// Lockers' URL, as in "&ddl=false".
func Harness(tb testing.TB, server *servertest.Server, more string) conformance.Harness {
	return HarnessAt(tb, server, server.URL, more)
}

// HarnessAt is like Harness, but the Lockers reach the server through address, such as a pooler's
// URL.
func HarnessAt(tb testing.TB, server *servertest.Server, address, more string) conformance.Harness {
	const prefix = "conformance:"
	rawURL := address + "&prefix=" + prefix + more
	// Some checks restart the server, so each query uses a new connection.
	query := func(ctx context.Context, sql string, args ...any) ([]string, error) {
		conn, err := pgx.Connect(ctx, server.URL)
		if err != nil {
			return nil, err
		}
		defer conn.Close(ctx)
		rows, err := conn.Query(ctx, sql, args...)
		if err != nil {
			return nil, err
		}
		return pgx.CollectRows(rows, pgx.RowTo[string])
	}
	operator := Open(tb, rawURL, locker.Config{})
	return conformance.Harness{
		TTL:           2 * time.Second,
		AtOnce:        8, // with more, starting server processes on two cores takes most of a TTL
		StrictLoad:    true,
		StrictRoutine: true,
		StrictRelease: true,
		Records:       true,
		Open:          Opener(rawURL),
		Small:         Opener(rawURL + "&max_conns=3"),
		Expire: func(ctx context.Context, lease locker.Lease) error {
			err := operator.Break(ctx, locker.Holding{Key: lease.Key, Token: lease.Token})
			if errors.Is(err, locker.ErrLost) && time.Since(lease.Start) > lease.TTL {
				return nil // the lease has expired meanwhile
			}
			return err
		},
		EndWait: func(ctx context.Context, waiting locker.Request) error {
			id := uint64(pgbackend.LockID(prefix, waiting.Key))
			for {
				ended, err := query(ctx, "SELECT pg_terminate_backend(pid)::text FROM pg_locks WHERE locktype = 'advisory' AND NOT granted "+
					"AND classid::int8 = $1 AND objid::int8 = $2", int64(id>>32), int64(id&0xffffffff))
				if err != nil || len(ended) > 0 {
					return err
				}
			}
		},
		Server: conformance.Server{
			Pause: server.Pause, Resume: server.Resume, Crash: server.Crash, Restart: server.Restart, Wipe: server.Wipe,
			Kill: server.Kill, Start: server.Start,
			RefuseWrites: ReadOnly(server, "on"), AcceptWrites: ReadOnly(server, "off"),
		},
		Process: Process(rawURL),
		Leftovers: func(ctx context.Context) (all, immortal []string, err error) {
			// A session keeps its ID and the jump lock, both shared, for as long as it is open.
			all, err = query(ctx, "SELECT l.classid || '/' || l.objid || ' of ' || a.application_name "+
				"FROM pg_locks l JOIN pg_stat_activity a USING (pid) WHERE locktype = 'advisory' "+
				"AND (objsubid = 2 OR mode <> 'ShareLock' OR classid = x'6c6f636b'::int)")
			return all, all, err
		},
	}
}
