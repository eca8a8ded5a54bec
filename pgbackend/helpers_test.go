package pgbackend_test

import (
	"context"
	"errors"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/pgtest"
	"github.com/locker/locker/pgbackend"
)

// long is a TTL that outlasts a test.
const long = time.Minute

// timeout limits the wait for an event. A busy machine stays below it, and a TTL of long does not.
const timeout = 10 * time.Second

// manualDeadline returns a context whose deadline passes when expire is called.
func manualDeadline(t testing.TB) (_ context.Context, expire func()) {
	ctx, cancel := context.WithCancel(t.Context())
	return expiring{ctx}, cancel
}

type expiring struct{ context.Context }

func (c expiring) Err() error {
	if c.Context.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}

// Value hides the embedded context, from which derived contexts would take context.Canceled.
func (expiring) Value(any) any { return nil }

// start starts a private server.
func start(t testing.TB, args ...string) *servertest.Server {
	t.Helper()
	return servertest.Postgres(t, servertest.PostgresOptions{Private: true, Args: args})
}

// shared returns the shared server's URL with a prefix for this test.
func shared(t testing.TB) string {
	t.Helper()
	if exampleURL == "" {
		servertest.Skip(t, "postgres", "PostgreSQL is not installed")
	}
	return exampleURL + "&prefix=" + url.QueryEscape(t.Name()+":")
}

func open(t testing.TB, rawURL string) *pgbackend.Backend {
	t.Helper()
	return openConfig(t, rawURL, locker.Config{})
}

func openConfig(t testing.TB, rawURL string, cfg locker.Config) *pgbackend.Backend {
	t.Helper()
	return pgtest.Open(t, rawURL, cfg)
}

func collect(rows pgx.Rows) ([]string, error) { return pgx.CollectRows(rows, pgx.RowTo[string]) }

// direct connects with pgx, leaving out this package's URL parameters.
func direct(t testing.TB, rawURL string) *pgx.Conn {
	t.Helper()
	u, err := url.Parse(rawURL)
	if err != nil {
		t.Fatal(err)
	}
	params := u.Query()
	for _, own := range []string{"prefix", "waiters", "sequence", "ddl"} {
		params.Del(own)
	}
	u.RawQuery = params.Encode()
	conn, err := pgx.Connect(t.Context(), u.String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// column runs sql and returns its one text column.
func column(t testing.TB, conn *pgx.Conn, sql string, args ...any) []string {
	t.Helper()
	rows, err := conn.Query(t.Context(), sql, args...)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	got, err := collect(rows)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return got
}

func exec(t testing.TB, conn *pgx.Conn, sql string) {
	t.Helper()
	if _, err := conn.Exec(t.Context(), sql); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
}

// cycle acquires and releases the key "k", and checks that the token is above the previous one.
func cycle(t testing.TB, l locker.Locker, previous uint64) uint64 {
	t.Helper()
	lease := acquire(t, l, request("k"))
	release(t, l, lease)
	if lease.Token <= previous {
		t.Fatalf("token %d follows %d", lease.Token, previous)
	}
	return lease.Token
}

// handoff passes a key from holder to waiter, and returns the waiter's lease.
func handoff(t testing.TB, holder, waiter *pgbackend.Backend, key string) locker.Lease {
	t.Helper()
	first := acquire(t, holder, request(key))
	waiting := waitAtServer(t, waiter, request(key))
	release(t, holder, first)
	next := granted(t, waiting)
	if next.Token <= first.Token || next.TTL != long {
		t.Fatalf("after token %d the waiter got %+v", first.Token, next)
	}
	return next
}

func wantHeld(t testing.TB, l locker.Locker, key string) {
	t.Helper()
	if _, err := l.Acquire(t.Context(), try(key)); !errors.Is(err, locker.ErrHeld) {
		t.Errorf("acquire %q: got %v, want ErrHeld", key, err)
	}
}

// sessionsOf lists the sessions of the backends with this application_name.
func sessionsOf(t testing.TB, conn *pgx.Conn, name string) []string {
	t.Helper()
	return column(t, conn, "SELECT application_name FROM pg_stat_activity WHERE application_name LIKE 'locker % ' || $1", name)
}

func request(key string) locker.Request {
	return locker.Request{Key: key, ID: uuid.NewString(), TTL: long}
}

func try(key string) locker.Request {
	req := request(key)
	req.NoWait = true
	return req
}

func withTTL(req locker.Request, ttl time.Duration) locker.Request {
	req.TTL = ttl
	return req
}

var acquire = servertest.Acquire

var release = servertest.Release

func hold(t testing.TB, client *locker.Client, key string) *locker.Lock {
	t.Helper()
	lock, err := client.Acquire(t.Context(), key)
	if err != nil {
		t.Errorf("acquire: %v", err)
	}
	return lock
}

func number(t testing.TB, s string) int {
	t.Helper()
	n, err := strconv.Atoi(s)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func settings(t testing.TB, rawURL string) *pgx.ConnConfig {
	t.Helper()
	config, err := pgx.ParseConfig(rawURL)
	if err != nil {
		t.Fatal(err)
	}
	return config
}

// answer is the result of a background Acquire.
type answer struct {
	lease locker.Lease
	err   error
	at    time.Time
}

// wait acquires in the background.
func wait(ctx context.Context, l locker.Locker, req locker.Request) <-chan answer {
	answered := make(chan answer, 1)
	go func() {
		lease, err := l.Acquire(ctx, req)
		answered <- answer{lease, err, time.Now()}
	}()
	return answered
}

// waitAtServer is like wait, but returns once the server shows a waiter.
func waitAtServer(t testing.TB, l *pgbackend.Backend, req locker.Request) <-chan answer {
	t.Helper()
	answered := wait(t.Context(), l, req)
	eventually(t, "the request waits at the server", func() bool { return waiters(t, l, req.Key) > 0 })
	return answered
}

func waiters(t testing.TB, l *pgbackend.Backend, key string) int {
	t.Helper()
	holding, err := l.Inspect(t.Context(), key)
	if err != nil {
		t.Fatal(err)
	}
	return holding.Waiters
}

func receive[T any](t testing.TB, what string, from <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-from:
	case <-time.After(timeout):
		t.Fatalf("timed out waiting for %s", what)
	}
	return value
}

func granted(t testing.TB, answered <-chan answer) locker.Lease {
	t.Helper()
	a := receive(t, "a waiter's grant", answered)
	if a.err != nil {
		t.Fatalf("a waiter: %v", a.err)
	}
	return a.lease
}

var eventually = servertest.Eventually

// awaitFree polls until observer gets the key "k", and returns the time.
func awaitFree(t testing.TB, observer locker.Locker) time.Time {
	t.Helper()
	var lease locker.Lease
	var at time.Time
	eventually(t, "the lock is free", func() bool {
		var err error
		lease, err = observer.Acquire(t.Context(), try("k"))
		at = time.Now()
		if err != nil && !errors.Is(err, locker.ErrHeld) {
			t.Fatal(err)
		}
		return err == nil
	})
	release(t, observer, lease)
	return at
}

// early returns how long before its TTL a lock was free. The server uses the wall clock, so either
// clock may end the TTL.
func early(lease locker.Lease, free time.Time) time.Duration {
	end := lease.Start.Add(lease.TTL)
	return min(end.Sub(free), end.Round(0).Sub(free.Round(0)))
}

// revocable acquires a lock and returns a channel that reports its loss.
func revocable(t testing.TB, l locker.Locker, key string, ttl time.Duration) (locker.Lease, <-chan locker.Reason) {
	t.Helper()
	lost := make(chan locker.Reason, 1)
	req := withTTL(request(key), ttl)
	req.Lost = func(reason locker.Reason) { lost <- reason }
	return acquire(t, l, req), lost
}

func wantDisconnected(t testing.TB, lost <-chan locker.Reason) {
	t.Helper()
	if reason := receive(t, "the report of the loss", lost); reason != locker.ReasonDisconnected {
		t.Errorf("lost with reason %v, want %v", reason, locker.ReasonDisconnected)
	}
}

// withRole creates the role app and returns its URL.
func withRole(t testing.TB, rawURL, more string) string {
	t.Helper()
	admin := direct(t, rawURL)
	if _, err := admin.Exec(t.Context(), "CREATE ROLE app LOGIN "+more); err != nil {
		t.Fatal(err)
	}
	u, err := url.Parse(rawURL)
	if err != nil {
		t.Fatal(err)
	}
	u.User = url.User("app")
	return u.String()
}

// wantError expects a *locker.Error that contains words and no password.
func wantError(t testing.TB, err error, words string) {
	t.Helper()
	switch {
	case err == nil:
		t.Errorf("no error: want one with %q", words)
	case !strings.Contains(err.Error(), words):
		t.Errorf("the error is %q: want %q in it", err, words)
	case strings.Contains(err.Error(), "secret"):
		t.Errorf("the error contains the password: %v", err)
	}
	if e := (*locker.Error)(nil); err != nil && !errors.As(err, &e) {
		t.Errorf("the error %v is not a *locker.Error", err)
	}
}
