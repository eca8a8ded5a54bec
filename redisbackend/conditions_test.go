package redisbackend_test

import (
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend"
)

// wantHonored checks that a majority of the servers keep the key until the lease ends. They run on this
// machine's clock.
func wantHonored(t *testing.T, what string, lease locker.Lease, servers ...*servertest.Server) {
	t.Helper()
	honoring := 0
	for _, server := range servers {
		var token, ends int64
		state := direct(t, server).Get(t.Context(), redisbackend.DefaultPrefix+"{"+lease.Key+"}").Val()
		if _, err := fmt.Sscanf(state, "%d %d", &token, &ends); err == nil && ends >= lease.Start.Add(lease.TTL).UnixMicro() {
			honoring++
		}
	}
	if honoring <= len(servers)/2 {
		t.Errorf("the lease of %s outlasts the lock: %d of %d servers honor it", what, honoring, len(servers))
	}
}

func wantRenewalsHonored(t *testing.T, l locker.Locker, leases []locker.Lease, servers ...*servertest.Server) {
	t.Helper()
	renewed, err := l.Extend(t.Context(), leases[0])
	servertest.Must(t, err)
	wantHonored(t, "a renewal", renewed, servers...)
	for _, result := range l.(locker.BatchExtender).ExtendBatch(t.Context(), leases) {
		servertest.Must(t, result.Err)
		wantHonored(t, "a batch", result.Lease, servers...)
	}
}

func TestStartPrecedesTheScript(t *testing.T) {
	t.Parallel()
	server := start(t)
	b := open(t, server.URL)
	leases := []locker.Lease{acquire(t, b, try("k")), acquire(t, b, reader("shared"))}
	for _, lease := range leases {
		wantHonored(t, "a grant", lease, server)
	}
	wantRenewalsHonored(t, b, leases, server)
	received, err := b.Transfer(t.Context(), leases[0], try("k"))
	servertest.Must(t, err)
	wantHonored(t, "a transfer", received, server)
}

func TestRedlockStartPrecedesTheVotes(t *testing.T) {
	t.Parallel()
	l, _, servers := unanimous(t) // so all are connected
	lease := acquire(t, l, lasting(try("shorter"), long/2))
	wantHonored(t, "a grant", lease, servers...)
	lease.TTL = long
	wantRenewalsHonored(t, l, []locker.Lease{lease}, servers...)
}

func TestReceiverLearnsOfABreak(t *testing.T) {
	t.Parallel()
	server := start(t)
	b, other := open(t, server.URL), open(t, server.URL)
	var told atomic.Bool
	to := try("k")
	to.Lost = func(locker.Reason) { told.Store(true) }
	lease, err := b.Transfer(t.Context(), acquire(t, other, try("k")), to)
	servertest.Must(t, err)
	servertest.Must(t, other.Break(t.Context(), locker.Holding{Key: "k", Token: lease.Token}))
	eventually(t, "the receiver learns of its loss", told.Load)
}
