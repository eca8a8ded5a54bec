package etcdbackend_test

import (
	"context"
	"flag"
	"os"
	"testing"

	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/internal/servertest/etcdtest"
)

func TestMain(m *testing.M) {
	etcdtest.Serve()
	examples, err := servertest.StartEtcd(context.Background(), servertest.EtcdOptions{Private: true})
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

// exampleAddr is where the examples find an etcd.
var exampleAddr func() string

// TestEtcdConformance runs on the server that LOCKER_TEST_ETCD names, else on a private one, which the suite also hurts.
func TestEtcdConformance(t *testing.T) {
	t.Parallel()
	conformance.Run(t, etcdtest.Harness(t, servertest.Etcd(t, servertest.EtcdOptions{})))
}

// TestEtcdClusterConformance runs alone: three members and their clients keep the processors busy enough.
func TestEtcdClusterConformance(t *testing.T) {
	servertest.Long(t)
	conformance.Run(t, etcdtest.ClusterHarness(t, servertest.EtcdThree(t)))
}
