package sqlbackend_test

import (
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/sqlbackend"
)

// The test is not parallel, because a slow reply during Open would count as trouble.
func TestSurplusConnections(t *testing.T) {
	servertest.Long(t)
	d := startPostgres(t)
	given := openDB(t, "pgx", d.server.URL)
	given.SetMaxIdleConns(8)
	onGiven, err := sqlbackend.New(t.Context(), given, d.dialect, sqlbackend.Options{OwnsDB: true})
	check(t, err)
	defer onGiven.Close()
	fromURL := func() *sqlbackend.Backend { return open(t, d.url, locker.Config{}) }

	const opened, quick, slow = 6, time.Millisecond, time.Second
	var all sync.WaitGroup
	for name, test := range map[string]struct {
		backend     *sqlbackend.Backend
		first, then time.Duration // reply times
		kept        int
	}{
		"after-trouble":           {fromURL(), slow, quick, 1},
		"after-a-burst":           {fromURL(), quick, quick, opened},
		"on-a-slow-server":        {fromURL(), slow, slow, opened},
		"on-the-applications-own": {onGiven, slow, quick, opened},
	} {
		all.Go(func() {
			t.Run(name, func(t *testing.T) {
				openIdle(t, test.backend, opened)
				test.backend.SetReplyTime(test.first)
				test.backend.SetReplyTime(test.then)
				time.Sleep(9 * time.Second) // longer than a surplus is kept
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
