package sqlbackend_test

import (
	"context"
	"database/sql"
	"errors"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

const (
	poolIsFull     = "the application's pool is full"
	serverIsSilent = "the server is not replying"
)

// occupy takes n connections until the test ends.
func occupy(t *testing.T, db *sql.DB, n int) {
	t.Helper()
	for range n {
		conn, err := db.Conn(t.Context())
		check(t, err)
		t.Cleanup(func() { _ = conn.Close() })
	}
}

// failAll makes calls of several kinds at once, more than b has places, and returns their errors.
func failAll(ctx context.Context, b *sqlbackend.Backend, held locker.Lease, timeout time.Duration) []error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	calls := []func() error{
		func() error { _, err := b.Inspect(ctx, held.Key); return err },
		func() error { _, err := b.ReadRecord(ctx, held.Key); return err },
		func() error { _, err := b.Extend(ctx, held); return err },
		func() error { return b.Release(ctx, held) },
	}
	for i := range 20 {
		calls = append(calls, func() error { _, err := b.Acquire(ctx, request(strconv.Itoa(i))); return err })
	}
	errs := make([]error, len(calls))
	var running sync.WaitGroup
	for i, call := range calls {
		running.Go(func() { errs[i] = call() })
	}
	running.Wait()
	return errs
}

func TestFullPoolIsNamed(t *testing.T) {
	t.Parallel()
	db := startPostgres(t).DB
	db.SetMaxOpenConns(4)
	b := onPool(t, db)
	held := acquire(t, b, "held")
	occupy(t, db, 4)
	for _, err := range failAll(t.Context(), b, held, time.Second) {
		wantError(t, err, poolIsFull+" (limit 4)")
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%v does not match the context's error", err)
		}
	}
}

func TestFullPoolIsNamedAfterOwnTimeLimits(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	db := startPostgres(t).DB
	db.SetMaxOpenConns(4)
	b := onPool(t, db)
	occupy(t, db, 4)
	for range 2 { // the second call begins in a known outage
		_, err := b.Acquire(t.Context(), request("k"))
		wantError(t, err, poolIsFull)
		if !errors.Is(err, locker.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%v is not just an outage", err)
		}
	}
}

func TestFullPgxPoolIsNamed(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	pool, err := pgxpool.New(t.Context(), startPostgres(t).server.URL+"&pool_max_conns=2")
	check(t, err)
	t.Cleanup(pool.Close)
	db := stdlib.OpenDBFromPool(pool)
	t.Cleanup(func() { _ = db.Close() })
	b := onPool(t, db)
	held := acquire(t, b, "held")
	occupy(t, db, 2)
	for _, err := range failAll(t.Context(), b, held, 3*time.Second) {
		wantError(t, err, poolIsFull)
		wantError(t, err, serverIsSilent)
	}
}

// The backend's own statements and dials fill these pools.
func TestFrozenServerIsNotBlamedOnPool(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, size := range []int{0, 1, 2} {
		t.Run(strconv.Itoa(size), func(t *testing.T) {
			t.Parallel()
			d := startPostgres(t)
			d.SetMaxOpenConns(size)
			b := onPool(t, d.DB)
			held := acquire(t, b, "held")
			check(t, d.server.Pause(t.Context()))
			defer func() { check(t, d.server.Resume(t.Context())) }()
			for range 3 {
				for _, err := range failAll(t.Context(), b, held, 2*time.Second) {
					if err == nil || strings.Contains(err.Error(), "pool") {
						t.Fatalf("got %v, want an error that does not mention the pool", err)
					}
				}
			}
		})
	}
}

// The application's queries hang on the server, and so fill its pool. The backend can then send nothing
// that would show which of the two is at fault.
func TestFrozenServerBehindAFullPoolIsNamed(t *testing.T) {
	t.Parallel()
	d := startPostgres(t)
	d.SetMaxOpenConns(4)
	b := onPool(t, d.DB)
	held := acquire(t, b, "held")
	occupy(t, d.DB, 4)
	check(t, d.server.Pause(t.Context()))
	defer func() { check(t, d.server.Resume(t.Context())) }()
	for _, err := range failAll(t.Context(), b, held, time.Second) {
		wantError(t, err, poolIsFull)
		wantError(t, err, serverIsSilent)
	}
}
