package redisbackend_test

import (
	"context"
	"flag"
	"os"
	"testing"

	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/internal/servertest/redistest"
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

// TestRedisConformance runs on the server that LOCKER_TEST_REDIS names, else on a private one, which the suite also hurts.
func TestRedisConformance(t *testing.T) {
	t.Parallel()
	conformance.Run(t, redistest.Harness(t, servertest.Redis(t, servertest.RedisOptions{})))
}

// TestClientConformance runs on a client that was handed in.
func TestClientConformance(t *testing.T) {
	t.Parallel()
	rows := servertest.Short(t, "ambiguous|idempotent|late-acquire|^(hang|blip|exclusive|cancel-waiting|neighbours-survive|wait-bound)$")
	conformance.Run(rows, redistest.ClientHarness(t, servertest.Redis(t, servertest.RedisOptions{})))
}

// loads are the rows that make five servers work hardest: -short leaves them out.
const loads = "^(belief-windows|tokens-increase|no-leftovers|nothing-piles-up|locks-are-not-forgotten|wait-bound-race|neighbours-survive)$"

// TestRedlockConformance runs the suite on five servers of its own.
func TestRedlockConformance(t *testing.T) {
	t.Parallel()
	conformance.Run(servertest.ShortOf(t, loads), redistest.RedlockHarness(t, servertest.RedisServers(t, 5)))
}

// failover are the rows in which servers that follow each other differ from one.
const failover = "member|leader|majority|restart|crash|wakeup|under-faults|^(server-pause|exclusive|evicted|break|blip|late-acquire|linearizable|handover)$"

func TestSentinelConformance(t *testing.T) {
	t.Parallel()
	conformance.Run(servertest.Short(t, failover), redistest.SentinelHarness(t, servertest.Sentinel(t, servertest.SentinelOptions{})))
}

func TestClusterConformance(t *testing.T) {
	t.Parallel()
	conformance.Run(servertest.Short(t, failover), redistest.ClusterHarness(t, servertest.Cluster(t, servertest.ClusterOptions{})))
}
