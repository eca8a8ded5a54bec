package integration

import (
	"strings"
	"testing"

	"github.com/locker/locker"
	_ "github.com/locker/locker/filebackend"
	"github.com/locker/locker/internal/test/servertest"
	_ "github.com/locker/locker/internal/test/servertest/redistest"
	_ "github.com/locker/locker/membackend"
	_ "github.com/locker/locker/sqlbackend/postgres"
)

// Kubernetes and S3 check their rows in their own packages, which start those servers anyway.
func TestTableOfFeatures(t *testing.T) {
	servertest.Long(t)
	postgres := servertest.Postgres(t, servertest.PostgresOptions{Private: true}).URL
	table := strings.Replace(postgres, "://", "+table://", 1)
	sentinel := servertest.Sentinel(t, servertest.SentinelOptions{}).URL
	var addrs []string
	for range 3 {
		durable := servertest.RedisOptions{Args: []string{"--appendonly", "yes", "--appendfsync", "always"}}
		addrs = append(addrs, servertest.Redis(t, durable).Addr)
	}
	redlock := "redlock://" + strings.Join(addrs, ",")

	for _, tc := range []struct{ row, url string }{
		{"SQL table", table},
		{"SQL table", table + "&synchronous_commit=off"},
		{"Advisory locks without the sequence", postgres + "&ddl=false"}, // before the next one creates it
		{"Advisory locks", postgres},
		{"Redis, Sentinel, Cluster", servertest.Redis(t, servertest.RedisOptions{Private: true}).URL},
		{"Redis, Sentinel, Cluster", sentinel},
		{"Sentinel, Cluster with all `replicas`", sentinel + "?replicas=2"},
		{"Redlock", redlock},
		{"Redlock with `durable=true`", redlock + "?durable=true"},
		{"etcd", servertest.Etcd(t, servertest.EtcdOptions{}).URL},
		{"Files", "file://" + t.TempDir()},
		{"Memory", "mem://features"},
	} {
		t.Run(tc.row, func(t *testing.T) {
			l, err := locker.OpenLocker(t.Context(), tc.url, locker.Config{})
			servertest.Must(t, err)
			defer l.Close()
			servertest.WantFeatures(t, "../../../docs/backends.md", tc.row, l)
		})
	}
}
