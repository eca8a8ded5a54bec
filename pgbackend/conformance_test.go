package pgbackend_test

import (
	"context"
	"flag"
	"os"
	"strings"
	"testing"

	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/internal/servertest/pgtest"
)

func TestMain(m *testing.M) {
	pgtest.Serve()
	examples, err := servertest.StartPostgres(context.Background(), servertest.PostgresOptions{})
	if err == nil {
		if exampleURL = examples.URL; !strings.Contains(exampleURL, "?") {
			exampleURL += "?connect_timeout=10" // so that tests can add parameters
		}
	} else {
		_ = flag.Set("test.skip", "^Example") // tests skip themselves, or fail
	}
	code := m.Run()
	if err == nil {
		_ = examples.Stop()
	}
	os.Exit(code)
}

// exampleURL is where examples, and tests that hurt no server, find a PostgreSQL.
var exampleURL string

func TestPostgresConformance(t *testing.T) {
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	conformance.Run(t, pgtest.Harness(t, server, ""))
}

// TestConformanceWithoutDDL is about tokens that come from transactions.
func TestConformanceWithoutDDL(t *testing.T) {
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	rows := "token|grant|restart|^(conservative-deadline|exclusive|ambiguous-acquire|acquire-is-idempotent|handover|linearizable|inspect|evicted|no-leftovers)"
	conformance.Run(servertest.Short(t, rows), pgtest.Harness(t, server, "&ddl=false"))
}

// TestConformanceBehindPooler is about a pooler that keeps clients on their sessions. The server is not restarted: a pooler has its own
// ideas of when to try it again.
func TestConformanceBehindPooler(t *testing.T) {
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	pooler := servertest.PgBouncer(t, server, "session", "default_pool_size = 400", "max_client_conn = 1000")
	h := pgtest.HarnessAt(t, server, pooler.URL, "")
	h.Server = conformance.Server{Pause: server.Pause, Resume: server.Resume}
	rows := "waiter|session|lost|under-faults|^(exclusive|hang|server-pause|neighbours-survive|cancel-waiting|small-pool|close|break|evicted|holder-dies)"
	conformance.Run(servertest.Short(t, rows), h)
}
