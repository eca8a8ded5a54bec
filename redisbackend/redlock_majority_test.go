package redisbackend_test

import (
	"context"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend"
)

// unanimous returns a lease on the key "k" for which all of three servers have voted.
func unanimous(t *testing.T) (locker.Locker, locker.Lease, []*servertest.Server) {
	t.Helper()
	group := servertest.RedisServers(t, 3)
	l := redlock(t, group, "durable=true")
	lease := acquire(t, l, try("k"))
	for _, m := range group.Members {
		server := direct(t, m)
		eventually(t, "every server has voted", func() bool {
			return server.Exists(t.Context(), redisbackend.DefaultPrefix+"{k}").Val() == 1
		})
	}
	return l, lease, group.Members
}

func TestRedlockMinorityNeitherGrantsNorRenews(t *testing.T) {
	t.Parallel()
	l, lease, servers := unanimous(t)
	for _, s := range servers[1:] {
		servertest.Must(t, s.Kill(t.Context()))
	}
	soon := func() context.Context {
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		t.Cleanup(cancel)
		return ctx
	}
	if _, err := l.Acquire(soon(), try("other")); err == nil {
		t.Error("one of three servers has granted a lock")
	}
	if _, err := l.Extend(soon(), lease); err == nil {
		t.Error("one of three servers has renewed a lock")
	}
}
