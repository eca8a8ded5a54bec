package sqlbackend_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// Until its first login to a database has succeeded, PgBouncer before 1.20 passes on the server's refusal
// under a SQLSTATE of its own. So each call needs another database.
func TestRefusalsThroughPgBouncer(t *testing.T) {
	t.Parallel()
	d := startPostgres(t, "-c", "max_connections=5")
	pooler := servertest.PgBouncer(t, d.server, "session")
	want := func(scheme, database, message string, outage bool) {
		t.Helper()
		_, err := locker.OpenLocker(t.Context(), scheme+"://postgres@"+pooler.Addr+"/"+database+"?sslmode=disable", locker.Config{})
		if err == nil || !strings.Contains(err.Error(), message) || errors.Is(err, locker.ErrUnavailable) != outage {
			t.Errorf("%s: got %v, want %q (an outage: %t)", scheme, err, message, outage)
		}
	}
	want("postgres", "missing1", "does not exist", false)
	want("postgres+table", "missing2", "does not exist", false)

	d.exec(t, "CREATE DATABASE app")
	for range 4 { // PgBouncer keeps one connection, and a refused one takes a moment to end
		servertest.Eventually(t, "the server has a free connection", func() bool {
			conn, err := d.Conn(t.Context())
			if err == nil {
				t.Cleanup(func() { _ = conn.Close() })
			}
			return err == nil
		})
	}
	want("postgres", "app", "too many clients", true)
	want("postgres+table", "template1", "too many clients", true)
}
