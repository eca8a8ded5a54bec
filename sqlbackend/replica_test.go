package sqlbackend_test

import (
	"context"
	"errors"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/sqlbackend"
)

// A replicatedWrite is a call that must not succeed until a replica has its commit.
type replicatedWrite struct {
	name   string
	shared bool
	call   func(ctx context.Context, b *sqlbackend.Backend, held locker.Lease) (locker.Lease, error)
}

var replicatedWrites = []replicatedWrite{
	{name: "Insert", call: acquireNewKey},
	{name: "SharedInsert", call: acquireNewKey, shared: true},
	{name: "Renewal", call: func(ctx context.Context, b *sqlbackend.Backend, held locker.Lease) (locker.Lease, error) {
		return b.Extend(ctx, held)
	}},
	{name: "Transfer", call: transferLease},
	{name: "Claim", call: func(ctx context.Context, b *sqlbackend.Backend, held locker.Lease) (locker.Lease, error) {
		_, err := b.ClaimRecord(ctx, held.Key, held.Token)
		return held, err
	}},
}

func acquireNewKey(ctx context.Context, b *sqlbackend.Backend, _ locker.Lease) (locker.Lease, error) {
	return b.Acquire(ctx, request("new"))
}

func transferLease(ctx context.Context, b *sqlbackend.Backend, held locker.Lease) (locker.Lease, error) {
	return b.Transfer(ctx, held, request(held.Key))
}

// prepare creates the tables, and returns the lease for w.call.
func (w replicatedWrite) prepare(t *testing.T, b *sqlbackend.Backend) locker.Lease {
	t.Helper()
	if w.shared {
		b.ActBusy()
	}
	_, err := b.ClaimRecord(t.Context(), "other", 1)
	check(t, err)
	return acquire(t, b, "held")
}

// awaitUnfinished waits for a condition, and fails if the call returns first.
func awaitUnfinished(t *testing.T, call <-chan result, what string, reached func() bool) {
	t.Helper()
	servertest.Eventually(t, what, func() bool { return len(call) > 0 || reached() })
	if len(call) > 0 {
		t.Fatalf("the call returned %v while no replica had its commit", (<-call).err)
	}
}

// MariaDB lets other sessions read a commit that still waits for a replica. The reply is lost meanwhile.
func TestCommitThatNoReplicaHas(t *testing.T) {
	t.Parallel()
	d := startMariaDB(t, "--log-bin=bin", "--rpl-semi-sync-master-timeout=3600000")
	for _, w := range replicatedWrites {
		t.Run(w.name, func(t *testing.T) {
			waiting := func() int {
				return d.count(t, "information_schema.processlist WHERE state LIKE '%semi-sync%' AND info LIKE '%`"+w.name+"%'")
			}
			network := newNetwork(t)
			b := open(t, d.url+"&table="+w.name, locker.Config{Dial: network.DialContext})
			held := w.prepare(t, b)
			d.exec(t, "SET GLOBAL rpl_semi_sync_master_enabled = ON")
			defer d.exec(t, "SET GLOBAL rpl_semi_sync_master_enabled = OFF")

			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			call := start(func() (locker.Lease, error) { return w.call(ctx, b, held) })
			awaitUnfinished(t, call, "the write waits for a replica", func() bool { return waiting() > 0 })
			network.Reset()
			awaitUnfinished(t, call, "another write waits", func() bool { return waiting() > 1 })
			cancel()
			if err := servertest.Receive(t, call).err; err == nil || errors.Is(err, locker.ErrRefused) {
				t.Errorf("got %v, want an unknown outcome", err)
			}
		})
	}
}
