package pgbackend_test

import (
	"context"
	"flag"
	"os"
	"strings"
	"testing"

	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/pgtest"
)

func TestMain(m *testing.M) {
	pgtest.Serve()
	examples, err := servertest.StartPostgres(context.Background(), servertest.PostgresOptions{})
	if err == nil {
		if exampleURL = examples.URL; !strings.Contains(exampleURL, "?") {
			exampleURL += "?connect_timeout=10" // so that tests can append parameters
		}
	} else {
		_ = flag.Set("test.skip", "^Example") // examples cannot skip themselves
	}
	_ = flag.Set("test.parallel", "4") // a default: these tests mostly wait
	code := m.Run()
	if err == nil {
		_ = examples.Stop()
	}
	os.Exit(code)
}

// exampleURL is the server for examples and for tests that do not disturb it.
var exampleURL string

func TestPostgresConformance(t *testing.T) {
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	h := pgtest.Harness(t, server, "")
	conformance.Run(servertest.ByTier(t), h)
}

func TestConformanceWithoutDDL(t *testing.T) {
	servertest.Long(t)
	h := pgtest.Harness(t, start(t), "&ddl=false")
	h.Records = false // they need a table
	conformance.Run(servertest.Variant(t, servertest.Essentials), h)
}

// The server is not restarted here, because the pooler decides when to reconnect to it.
func TestConformanceBehindPooler(t *testing.T) {
	servertest.Long(t)
	server := start(t)
	pooler := servertest.PgBouncer(t, server, "session", "default_pool_size = 400", "max_client_conn = 1000")
	h := pgtest.HarnessAt(t, server, pooler.URL, "")
	h.Server = conformance.Server{Pause: server.Pause, Resume: server.Resume}
	conformance.Run(servertest.Topology(t), h)
}
