package conformance_test

import (
	"testing"

	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/internal/servertest/etcdtest"
	"github.com/locker/locker/internal/servertest/pgtest"
	"github.com/locker/locker/internal/servertest/redistest"
)

// The suite skips wait-ends-in-outage if a backend hides an outage. This module's backends must pass.
func TestBackendsReportOutages(t *testing.T) {
	servertest.Long(t)
	t.Run("redis", func(t *testing.T) {
		t.Parallel()
		mustReportOutage(t, redistest.Harness(t, servertest.Redis(t, servertest.RedisOptions{})))
	})
	t.Run("redlock", func(t *testing.T) {
		t.Parallel()
		mustReportOutage(t, redistest.RedlockHarness(t, servertest.RedisServers(t, 3)))
	})
	t.Run("etcd", func(t *testing.T) {
		t.Parallel()
		mustReportOutage(t, etcdtest.Harness(t, servertest.Etcd(t, servertest.EtcdOptions{})))
	})
	t.Run("postgres", func(t *testing.T) {
		t.Parallel()
		mustReportOutage(t, pgtest.Harness(t, servertest.Postgres(t, servertest.PostgresOptions{}), ""))
	})
}

func mustReportOutage(t *testing.T, h conformance.Harness) {
	t.Helper()
	r := &required{T: t, check: "wait-ends-in-outage"}
	conformance.Run(r, h)
	if !r.ran {
		t.Errorf("check %q did not run", r.check)
	}
}

// required runs a single check and treats a skip as a failure.
type required struct {
	*testing.T
	check string
	ran   bool
}

func (r *required) Run(name string, test func(*required)) bool {
	if name == r.check {
		r.ran = true
		test(r)
	}
	return !r.Failed()
}

func (r *required) Skip(args ...any) { r.Error(args...) }
