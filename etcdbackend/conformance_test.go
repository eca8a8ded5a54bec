package etcdbackend_test

import (
	"context"
	"flag"
	"os"
	"testing"

	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/etcdtest"
)

func TestMain(m *testing.M) {
	etcdtest.Serve()
	server, err := servertest.StartEtcd(context.Background(), servertest.EtcdOptions{Private: true})
	if err == nil {
		sharedServer = server
	} else {
		_ = flag.Set("test.skip", "^Example") // each test skips or fails by itself
	}
	code := m.Run()
	if err == nil {
		_ = server.Stop()
	}
	os.Exit(code)
}

// sharedServer serves the examples, and the tests that need only a key prefix of their own.
var sharedServer *servertest.Server

func exampleAddr() string { return sharedServer.Addr }

// This test uses the server in LOCKER_TEST_ETCD, or else a private one that it also restarts.
func TestEtcdConformance(t *testing.T) {
	t.Parallel()
	h := etcdtest.Harness(t, servertest.Etcd(t, servertest.EtcdOptions{}))
	h.AtOnce = 10 // more can delay replies past the 2 s TTL on two cores
	conformance.Run(servertest.ByTier(t), h)
}

// This test is not parallel: three members and their clients keep two cores busy.
func TestEtcdClusterConformance(t *testing.T) {
	servertest.Long(t)
	conformance.Run(servertest.Topology(t), etcdtest.ClusterHarness(t, servertest.EtcdThree(t)))
}
