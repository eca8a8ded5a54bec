package redistest

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
)

// SentinelHarness returns a harness for a primary with two replicas. One replica must confirm each
// grant and renewal, so a lock needs a majority.
func SentinelHarness(tb testing.TB, group *servertest.SentinelGroup) conformance.Harness {
	prefix := "conformance-" + rand.Text() + ":"
	rawURL := group.URL + "?replicas=1&prefix=" + prefix
	at := hostsOf(group.Members)
	operator := Open(tb, rawURL, at.config())
	primary := func(ctx context.Context) (*redis.Client, error) {
		i, err := group.Primary(ctx)
		if err != nil {
			return nil, err
		}
		return redis.NewClient(&redis.Options{Addr: group.Members[i].Addr}), nil
	}
	all := func(hurt func(*servertest.Server, context.Context) error) func(context.Context) error {
		return func(ctx context.Context) error {
			err := group.Each(func(s *servertest.Server) error { return hurt(s, ctx) })
			if err == nil {
				_, err = group.Primary(ctx)
			}
			return err
		}
	}
	h := conformance.Harness{
		StrictLoad:    true,
		StrictRoutine: true,
		StrictRelease: true,
		Records:       true,

		AtOnce: 8, // more would saturate two CPUs
		TTL:    1500 * time.Millisecond,
		Open:   at.opener(rawURL),
		Small:  at.opener(rawURL + "&pool_size=1"),
		Expire: func(ctx context.Context, lease locker.Lease) error {
			return operator.Break(ctx, locker.Holding{Key: lease.Key, Token: lease.Token})
		},
		Process: at.process(rawURL),
		Server: conformance.Server{
			Pause: func(ctx context.Context) error {
				return group.Each(func(s *servertest.Server) error { return s.Pause(ctx) })
			},
			Resume:  all((*servertest.Server).Resume),
			Crash:   all((*servertest.Server).Crash),
			Restart: all((*servertest.Server).Restart),
			Wipe:    all((*servertest.Server).Wipe),
			Kill: func(ctx context.Context) error {
				return group.Each(func(s *servertest.Server) error { return s.Kill(ctx) })
			},
			Start: all((*servertest.Server).Start),
		},
		Leftovers: func(ctx context.Context) (all, immortal []string, err error) {
			admin, err := primary(ctx)
			if err != nil {
				return nil, nil, err
			}
			defer admin.Close()
			return leftovers(ctx, admin, prefix)
		},
		SeedToken: func(ctx context.Context, key string, token uint64) error {
			admin, err := primary(ctx)
			if err != nil {
				return err
			}
			defer admin.Close()
			return admin.Set(ctx, prefix+"{"+key+"}", released(token), time.Hour).Err()
		},
	}
	h.Server.RefuseWrites, h.Server.AcceptWrites = writeRefusal(tb, group.Members...)
	// There is no MoveLeader: Sentinels take a second to notice that a replica was promoted, and
	// the old primary renews locks meanwhile.
	h.Cluster = conformance.Cluster{Leader: group.Primary, Election: 5 * time.Second}
	// A lagging replica confirms nothing. So wait for all replicas to catch up before the first
	// fault, and whenever a member returns.
	var hurt atomic.Int32
	hurts := func(fault func(context.Context) error) func(context.Context) error {
		return func(ctx context.Context) error {
			if hurt.Add(1) == 1 {
				return errors.Join(group.Complete(ctx), fault(ctx))
			}
			return fault(ctx)
		}
	}
	for _, m := range group.Members {
		h.Cluster.Members = append(h.Cluster.Members, conformance.Server{
			Pause: hurts(m.Pause), Kill: hurts(m.Kill),
			Resume: func(ctx context.Context) error {
				hurt.Add(-1)
				return m.Resume(ctx)
			},
			Start: func(ctx context.Context) error {
				hurt.Add(-1)
				return errors.Join(m.Start(ctx), group.Complete(ctx))
			},
		})
	}
	return h
}

// ClusterHarness returns a harness for a Redis Cluster of three primaries, each with a replica.
func ClusterHarness(tb testing.TB, cluster *servertest.RedisCluster) conformance.Harness {
	prefix := "conformance-" + rand.Text() + ":"
	rawURL := cluster.URL + "?prefix=" + prefix
	at := hostsOf(cluster.Members)
	operator := Open(tb, rawURL, at.config())
	admin := DirectCluster(tb, cluster)
	each := func(hurt func(*servertest.Server, context.Context) error, whole bool) func(context.Context) error {
		return func(ctx context.Context) error {
			err := cluster.Each(func(s *servertest.Server) error { return hurt(s, ctx) })
			if err == nil && whole {
				err = cluster.Complete(ctx)
			}
			return err
		}
	}
	h := conformance.Harness{
		StrictLoad:    true,
		StrictRoutine: true,
		StrictRelease: true,
		Records:       true,

		AtOnce: 8, // more would saturate two CPUs
		TTL:    1500 * time.Millisecond,
		Open:   at.opener(rawURL),
		Small:  at.opener(rawURL + "&pool_size=1"),
		Expire: func(ctx context.Context, lease locker.Lease) error {
			return operator.Break(ctx, locker.Holding{Key: lease.Key, Token: lease.Token})
		},
		Process: at.process(rawURL),
		Server: conformance.Server{
			Pause:   each((*servertest.Server).Pause, false),
			Resume:  each((*servertest.Server).Resume, true),
			Crash:   each((*servertest.Server).Crash, true),
			Restart: each((*servertest.Server).Restart, true),
			Wipe:    each((*servertest.Server).Wipe, true),
			Kill:    each((*servertest.Server).Kill, false),
			Start:   each((*servertest.Server).Start, true),
		},
		Leftovers: func(ctx context.Context) (all, immortal []string, err error) {
			var mu sync.Mutex
			err = admin.ForEachMaster(ctx, func(ctx context.Context, server *redis.Client) error {
				some, never, err := leftovers(ctx, server, prefix)
				mu.Lock()
				defer mu.Unlock()
				all, immortal = append(all, some...), append(immortal, never...)
				return err
			})
			return all, immortal, err
		},
		SeedToken: func(ctx context.Context, key string, token uint64) error {
			return admin.Set(ctx, prefix+"{"+key+"}", released(token), time.Hour).Err()
		},
	}
	h.Server.RefuseWrites, h.Server.AcceptWrites = writeRefusal(tb, cluster.Members...)
	// The suite sees one shard, whose primary is the leader, and one more replica. The other
	// primaries are left out, because a fault in one would make other locks fail over.
	members := []*servertest.Server{cluster.Members[0], cluster.Members[3], cluster.Members[4]}
	h.Cluster = conformance.Cluster{
		Asynchronous: true,
		Leader: func(ctx context.Context) (int, error) {
			owner, err := cluster.Owner(ctx, 0)
			if err != nil {
				return 0, err
			}
			return slices.Index(members, cluster.Members[owner]), nil
		},
		MoveLeader: func(ctx context.Context) error {
			owner, err := cluster.Owner(ctx, 0)
			return errors.Join(err, cluster.Failover(ctx, owner))
		},
		Election: 5 * time.Second,
	}
	for _, m := range members {
		h.Cluster.Members = append(h.Cluster.Members, conformance.Server{
			Pause: m.Pause, Resume: m.Resume, Kill: m.Kill,
			// A lagging replica cannot take over.
			Start: func(ctx context.Context) error { return errors.Join(m.Start(ctx), cluster.Complete(ctx)) },
		})
	}
	return h
}

// DirectCluster returns a plain cluster client, to inspect what the backend stores.
func DirectCluster(tb testing.TB, cluster *servertest.RedisCluster) *redis.ClusterClient {
	tb.Helper()
	settings := &redis.ClusterOptions{Dialer: hostsOf(cluster.Members).config().Dial}
	for _, m := range cluster.Members {
		settings.Addrs = append(settings.Addrs, m.Addr)
	}
	client := redis.NewClusterClient(settings)
	tb.Cleanup(func() { _ = client.Close() })
	return client
}
