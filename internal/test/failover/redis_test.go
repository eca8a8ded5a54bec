package failover

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
)

func sentinelWithOneReplica(t *testing.T, _ time.Duration) deployment {
	d, _ := startSentinel(t, 1)
	return d
}

func sentinelWithTwoReplicas(t *testing.T, _ time.Duration) deployment {
	d, group := startSentinel(t, 2)
	requireReplica(t, group)
	return d
}

// Nothing is renewed until the old primary is back as the second replica.
func sentinelWithConfirmation(t *testing.T, downtime time.Duration) deployment {
	d, group := startSentinel(t, 2)
	requireReplica(t, group)
	d.url += "?replicas=2"
	d.crash = func(f fault) {
		servertest.Must(t, f(group.Members[0], t.Context()))
		time.Sleep(downtime)
		reboot(t, group.Members[0])
	}
	return d
}

func requireReplica(t *testing.T, group *servertest.SentinelGroup) {
	for _, member := range group.Members {
		admin := redistest.Direct(t, member)
		servertest.Must(t, admin.ConfigSet(t.Context(), "min-replicas-to-write", "1").Err())
		servertest.Must(t, admin.ConfigRewrite(t.Context()).Err())
	}
}

func startSentinel(t *testing.T, replicas int) (deployment, *servertest.SentinelGroup) {
	group := servertest.Sentinel(t, servertest.SentinelOptions{Replicas: replicas, DefaultTimers: true})
	opts := &redis.FailoverOptions{MasterName: servertest.SentinelName}
	for _, sentinel := range group.Sentinels {
		opts.SentinelAddrs = append(opts.SentinelAddrs, sentinel.Addr)
	}
	app := redis.NewFailoverClient(opts)
	t.Cleanup(func() { _ = app.Close() })
	return deployment{
		url:      group.URL,
		crash:    func(f fault) { servertest.Must(t, f(group.Members[0], t.Context())) },
		maintain: func() { servertest.Must(t, group.Failover(t.Context())) },
		write:    func(ctx context.Context) error { return app.Incr(ctx, "orders").Err() },
	}, group
}

func redisCluster(t *testing.T, _ time.Duration) deployment {
	const primary = 0
	cluster := servertest.Cluster(t, servertest.ClusterOptions{DefaultTimers: true})
	onPrimary := func(name string) string {
		for i := 0; ; i++ {
			key := fmt.Sprint(name, "-", i)
			slot, err := cluster.SlotOf(t.Context(), key)
			servertest.Must(t, err)
			owner, err := cluster.Owner(t.Context(), slot)
			servertest.Must(t, err)
			if owner == primary {
				return key
			}
		}
	}
	app, orders := redistest.DirectCluster(t, cluster), onPrimary("orders")
	return deployment{
		url:      cluster.URL,
		crash:    func(f fault) { servertest.Must(t, f(cluster.Members[primary], t.Context())) },
		maintain: func() { servertest.Must(t, cluster.Failover(t.Context(), primary)) },
		write: func(ctx context.Context) error {
			err := app.Incr(ctx, orders).Err()
			if err != nil {
				app.ReloadState(t.Context()) // a dead primary sends no redirect
			}
			return err
		},
		key: onPrimary,
	}
}
