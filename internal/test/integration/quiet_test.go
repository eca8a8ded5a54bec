package integration

import (
	"strings"
	"sync"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/quiettest"
	"github.com/locker/locker/internal/test/servertest/redistest"
	"github.com/locker/locker/redisbackend"
	_ "github.com/locker/locker/sqlbackend/mysql"
)

func tableURL(server *servertest.Server) string {
	return strings.Replace(server.URL, "://", "+table://", 1)
}

// Kubernetes and S3 have this test in their own packages.
func TestQuietServiceLogsNothing(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	postgres := func(t *testing.T) *servertest.Server {
		return servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	}
	var all sync.WaitGroup // the cases mostly wait
	for name, start := range map[string]func(*testing.T) string{
		"files":    func(t *testing.T) string { return "file://" + t.TempDir() },
		"redis":    func(t *testing.T) string { return servertest.Redis(t, servertest.RedisOptions{Private: true}).URL },
		"sentinel": func(t *testing.T) string { return servertest.Sentinel(t, servertest.SentinelOptions{}).URL },
		"cluster":  func(t *testing.T) string { return servertest.Cluster(t, servertest.ClusterOptions{}).URL },
		"redlock": func(t *testing.T) string {
			group := servertest.RedisServers(t, 3)
			redistest.Remember(t, group, redisbackend.DefaultPrefix) // new servers are worth a warning
			return group.URL
		},
		"etcd":           func(t *testing.T) string { return servertest.EtcdThree(t).URL },
		"advisory":       func(t *testing.T) string { return postgres(t).URL },
		"postgres-table": func(t *testing.T) string { return tableURL(postgres(t)) },
		"mariadb-table":  func(t *testing.T) string { return servertest.MariaDB(t, servertest.MariaDBOptions{}).URL },
	} {
		all.Go(func() { t.Run(name, func(t *testing.T) { quiettest.Run(t, start(t)) }) })
	}
	all.Wait()
}
