//go:build unix

package jobfaults

import (
	"context"
	"database/sql"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
)

// A trouble begins when the work ends, and returns the function that ends it.
type trouble func(t *testing.T, server *servertest.Server) (end func())

func pause(t *testing.T, server *servertest.Server) (end func()) {
	must(t, server.Pause(t.Context()))
	return func() { must(t, server.Resume(t.Context())) }
}

func fillRedis(t *testing.T, server *servertest.Server) (end func()) {
	admin := redis.NewClient(&redis.Options{Addr: server.Addr})
	t.Cleanup(func() { _ = admin.Close() })
	must(t, admin.ConfigSet(t.Context(), "maxmemory", "1").Err())
	return func() { must(t, admin.ConfigSet(t.Context(), "maxmemory", "0").Err()) }
}

func constrain(table string) trouble {
	return func(t *testing.T, server *servertest.Server) (end func()) {
		db, err := sql.Open("pgx", server.URL)
		must(t, err)
		t.Cleanup(func() { _ = db.Close() })
		alter := func(change string) {
			_, err := db.ExecContext(t.Context(), "ALTER TABLE "+table+" "+change)
			must(t, err)
		}
		alter("ADD CONSTRAINT no_writes CHECK (false) NOT VALID")
		return func() { alter("DROP CONSTRAINT no_writes") }
	}
}

// Each trouble is too long for an election, but shorter than the TTL. So only a pause is routine.
func TestUnrecordedSuccessWarnsUnlessTheServerPauses(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const ttl, lasts = 2 * time.Minute, 23 * time.Second
	startRedis := func() *servertest.Server { return servertest.Redis(t, servertest.RedisOptions{Private: true}) }
	startPostgres := func() *servertest.Server { return servertest.Postgres(t, servertest.PostgresOptions{Private: true}) }
	var all sync.WaitGroup
	defer all.Wait()
	for _, tc := range []struct {
		scheme  string
		server  *servertest.Server
		trouble trouble
		cause   string // in the warning, if there must be one
	}{
		{"redis", startRedis(), fillRedis, "maxmemory"},
		{"postgres", startPostgres(), constrain("locker_records"), "no_writes"},
		{"postgres+table", startPostgres(), constrain("locker_leases_records"), "no_writes"},
		{"redis", startRedis(), pause, ""},
		{"postgres", startPostgres(), pause, ""},
		{"postgres+table", startPostgres(), pause, ""},
		{"etcd", servertest.Etcd(t, servertest.EtcdOptions{Private: true}), pause, ""},
		{"mysql", servertest.MariaDB(t, servertest.MariaDBOptions{}), pause, ""},
	} {
		test := func(t *testing.T) {
			_, address, _ := strings.Cut(tc.server.URL, ":")
			client, err := locker.Open(t.Context(), tc.scheme+":"+address, locker.WithTTL(ttl))
			must(t, err)
			defer client.Close()
			var log strings.Builder
			var ending sync.WaitGroup
			defer ending.Wait()
			must(t, job.Job{
				Key:     "report",
				Options: []locker.Option{locker.WithLogger(slog.New(slog.NewTextHandler(&log, nil)))},
				Work: func(context.Context, *job.Run) error {
					end := tc.trouble(t, tc.server)
					ending.Go(func() {
						time.Sleep(lasts)
						end()
					})
					return nil
				},
			}.Do(t.Context(), client))
			said := log.String()
			if strings.Count(said, "cannot be recorded") != min(len(tc.cause), 1) || !strings.Contains(said, tc.cause) {
				t.Errorf("got %q, want one warning only for a refusal, with %q", said, tc.cause)
			}
		}
		all.Go(func() { t.Run(tc.scheme+" "+tc.cause, test) })
	}
}
