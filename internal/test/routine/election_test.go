package routine

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// A leader that was frozen revokes leases only if it wins a race against its own demotion. So after each
// event, this test revokes every lease that the former leader knew.
func TestEtcdLocksOutliveFormerLeaders(t *testing.T) {
	servertest.Long(t)
	const locks, acquirers, ttl = 300, 10, 15 * time.Second
	cluster, ctx := servertest.EtcdThree(t), t.Context()
	admin := connectToEtcd(t, clientv3.Config{Endpoints: addrsOf(cluster.Members), Logger: zap.NewNop()})
	client, err := locker.Open(ctx, cluster.URL, locker.WithTTL(ttl))
	servertest.Must(t, err)
	defer client.Close()
	held := make([]*locker.Lock, locks)
	var calls sync.WaitGroup
	for first := range acquirers {
		calls.Go(func() {
			for i := first; i < locks; i += acquirers {
				var err error
				if held[i], err = client.Acquire(ctx, fmt.Sprint(i)); err != nil {
					t.Error(err)
				}
			}
		})
	}
	if calls.Wait(); t.Failed() {
		return
	}

	freeze := func(ctx context.Context, leader *servertest.Server) error {
		servertest.Must(t, leader.Pause(ctx))
		sleep(ctx, ttl+time.Second)
		return leader.Resume(ctx)
	}
	for _, event := range []struct {
		name string
		play func(ctx context.Context, leader *servertest.Server) error
	}{
		{"a transfer", func(ctx context.Context, _ *servertest.Server) error { return cluster.MoveLeader(ctx) }},
		{"a restart", func(ctx context.Context, leader *servertest.Server) error { return leader.Restart(ctx) }},
		{"a freeze", freeze},
	} {
		leader, err := cluster.Leader(ctx)
		servertest.Must(t, err)
		known, err := admin.Leases(ctx)
		servertest.Must(t, err)
		began := time.Now()
		servertest.Must(t, event.play(ctx, cluster.Members[leader]))
		sleep(ctx, 2*ttl/3-time.Since(began)) // the least time that a renewed lease has left
		for _, lease := range known.Leases {
			_, _ = admin.Revoke(ctx, lease.ID) // it should be gone
		}
		for _, lock := range held {
			if err := lock.Extend(ctx); err != nil {
				t.Fatalf("after %s: %v", event.name, err)
			}
		}
	}
}
