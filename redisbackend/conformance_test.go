package redisbackend_test

import (
	"context"
	"flag"
	"os"
	"testing"

	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
)

func TestMain(m *testing.M) {
	redistest.Serve()
	examples, err := servertest.StartRedis(context.Background(), servertest.RedisOptions{Private: true})
	if err == nil {
		exampleAddr = func() string { return examples.Addr }
	} else {
		_ = flag.Set("test.skip", "^Example") // tests skip themselves, or fail
	}
	code := m.Run()
	if err == nil {
		_ = examples.Stop()
	}
	os.Exit(code)
}

// exampleAddr is where the examples find a Redis.
var exampleAddr func() string

// TestRedisConformance uses the server in LOCKER_TEST_REDIS, or a private one with injected faults.
func TestRedisConformance(t *testing.T) {
	t.Parallel()
	conformance.Run(servertest.ByTier(t), redistest.Harness(t, servertest.Redis(t, servertest.RedisOptions{})))
}

// TestClientConformance runs on the application's own go-redis client.
func TestClientConformance(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	conformance.Run(servertest.Variant(t, servertest.Essentials), redistest.ClientHarness(t, servertest.Redis(t, servertest.RedisOptions{})))
}

// TestRedlockConformance runs the suite on five servers of its own. ByTier makes it fail if Redlock
// hides an outage.
func TestRedlockConformance(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	conformance.Run(servertest.ByTier(t), redistest.RedlockHarness(t, servertest.RedisServers(t, 5)))
}

func TestSentinelConformance(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	conformance.Run(servertest.Topology(t), redistest.SentinelHarness(t, servertest.Sentinel(t, servertest.SentinelOptions{})))
}

func TestClusterConformance(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	conformance.Run(servertest.Topology(t), redistest.ClusterHarness(t, servertest.Cluster(t, servertest.ClusterOptions{})))
}
