package servertest

import (
	"context"
	"errors"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// Redis calls StartRedis, and stops the server when the test ends. It prints the server's log if the
// test fails, and skips the test if Redis is not installed.
func Redis(tb testing.TB, opts RedisOptions) *Server {
	tb.Helper()
	return use(tb, "redis", func(ctx context.Context) (*Server, error) { return StartRedis(ctx, opts) })
}

func use(tb testing.TB, name string, start func(context.Context) (*Server, error)) *Server {
	tb.Helper()
	Standard(tb)
	s, err := start(tb.Context())
	if errors.Is(err, ErrMissing) {
		Skip(tb, name, err.Error())
	}
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if tb.Failed() && s.Private() {
			tb.Logf("log of the %s server at %s:\n%s", name, s.Addr, s.Log())
		}
		if err := s.Stop(); err != nil {
			tb.Error(err)
		}
	})
	return s
}

// Skip skips a test because the dependency name is missing, or fails it if LOCKER_TEST_REQUIRE lists
// that name.
func Skip(tb testing.TB, name, reason string) {
	tb.Helper()
	Standard(tb)
	known := []string{"redis", "etcd", "postgres", "mariadb", "mysql", "kubernetes", "s3", "containers", "history", "proc"}
	for _, required := range strings.FieldsFunc(os.Getenv("LOCKER_TEST_REQUIRE"), func(r rune) bool { return r == ',' || r == ' ' }) {
		if !slices.Contains(known, required) {
			tb.Fatalf("LOCKER_TEST_REQUIRE names %q (supported: %s)", required, strings.Join(known, ", "))
		}
		if required == name {
			tb.Fatalf("%s is required by LOCKER_TEST_REQUIRE, but: %s", name, reason)
		}
	}
	tb.Skip(reason)
}

// RequireProc skips a test that reads Linux's /proc, if there is none. In LOCKER_TEST_REQUIRE it is "proc".
func RequireProc(tb testing.TB) {
	tb.Helper()
	if _, err := os.Stat("/proc/self/stat"); err != nil {
		Skip(tb, "proc", "the test needs Linux's /proc: "+err.Error())
	}
}

// RequireIsolation skips a test that isolates a member of a Redis Cluster or of a Sentinel group, except on Linux.
func RequireIsolation(tb testing.TB) {
	tb.Helper()
	if runtime.GOOS != "linux" {
		tb.Skip("an isolated Redis moves to a second loopback address, which only Linux has by default")
	}
}

// Postgres is like [Redis], for StartPostgres.
func Postgres(tb testing.TB, opts PostgresOptions) *Server {
	tb.Helper()
	return use(tb, "postgres", func(ctx context.Context) (*Server, error) { return StartPostgres(ctx, opts) })
}
