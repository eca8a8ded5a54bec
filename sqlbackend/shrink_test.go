package sqlbackend_test

import (
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/sqlbackend"
)

func TestSurplusConnections(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startPostgres(t)
	given := openDB(t, "pgx", d.server.URL)
	given.SetMaxIdleConns(8)
	onGiven, err := sqlbackend.New(t.Context(), given, d.dialect, sqlbackend.Options{OwnsDB: true})
	check(t, err)
	defer onGiven.Close()
	fromURL := func() *sqlbackend.Backend { return open(t, d.url, locker.Config{}) }

	var all sync.WaitGroup
	for name, test := range map[string]struct {
		backend      *sqlbackend.Backend
		statement    string
		opened, kept int
	}{
		"all-but-the-last-are-closed":   {fromURL(), "SELECT 1", 6, 1},
		"a-quiet-client-keeps-its-two":  {fromURL(), "SELECT 1", 2, 2},
		"a-slow-server-needs-them":      {fromURL(), "SELECT pg_sleep(0.3)", 6, 6},
		"the-application-has-its-rules": {onGiven, "SELECT 1", 6, 6},
	} {
		all.Go(func() {
			t.Run(name, func(t *testing.T) {
				openIdle(t, test.backend, test.opened)
				for range 16 { // for longer than a surplus is kept
					_, err := test.backend.QueryValue(t.Context(), test.statement)
					check(t, err)
					time.Sleep(500 * time.Millisecond)
				}
				if got := test.backend.DB().Stats().OpenConnections; got != test.kept {
					t.Errorf("%d connections are open, want %d", got, test.kept)
				}
			})
		})
	}
	all.Wait()
}

// openIdle leaves n idle connections in the Backend's pool.
func openIdle(t *testing.T, b *sqlbackend.Backend, n int) {
	t.Helper()
	for range n {
		conn, err := b.DB().Conn(t.Context())
		check(t, err)
		defer conn.Close()
	}
}
