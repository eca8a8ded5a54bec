package redisbackend_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
	"github.com/locker/locker/redisbackend"
	"github.com/locker/locker/redisbackend/internal/topology"
)

// denyWait gives the default user the ACL of a deployment that predates the need for WAIT.
func denyWait(t *testing.T, servers ...*servertest.Server) {
	t.Helper()
	for _, server := range servers {
		do(t, server, "acl", "setuser", "app", "on", ">s3cret", "~*", "&*", "+@all", "-wait")
	}
}

func asApp(rawURL string) string { return strings.Replace(rawURL, "://", "://app:s3cret@", 1) }

// island is the dialer of a process that can be partitioned together with one server.
type island struct {
	link     *sentinelLink
	server   *servertest.Server
	isolated atomic.Bool
}

// newIsland returns an island whose connections to others end with the partition.
func newIsland(server *servertest.Server, others []*servertest.Server) *island {
	link := &sentinelLink{sentinels: make(map[string]bool)}
	for _, other := range others {
		link.sentinels[other.Addr] = other != server
	}
	return &island{link: link, server: server}
}

func (i *island) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // go-redis sets no limit for its subscription
	defer cancel()
	if i.isolated.Load() && addr == i.server.Addr {
		return i.link.dial(ctx, "unix", i.server.Socket)
	}
	return i.link.dial(ctx, network, addr)
}

func (i *island) isolate() {
	i.isolated.Store(true)
	i.link.vanish()
}

func failoverOptions(group *servertest.SentinelGroup, cfg locker.Config) *redis.FailoverOptions {
	opts := &redis.FailoverOptions{MasterName: servertest.SentinelName, Dialer: cfg.Dial}
	for _, s := range group.Sentinels {
		opts.SentinelAddrs = append(opts.SentinelAddrs, s.Addr)
	}
	return opts
}

// sentinelUsers are the ways in which a process can reach a group. The dialer may be nil.
var sentinelUsers = map[string]func(*testing.T, *servertest.SentinelGroup, locker.Config) *redisbackend.Backend{
	"url": func(t *testing.T, g *servertest.SentinelGroup, cfg locker.Config) *redisbackend.Backend {
		return redistest.Open(t, g.URL, cfg)
	},
	"without-wait": func(t *testing.T, g *servertest.SentinelGroup, cfg locker.Config) *redisbackend.Backend {
		denyWait(t, g.Members...)
		return redistest.Open(t, asApp(g.URL), cfg)
	},
	"own-client": func(t *testing.T, g *servertest.SentinelGroup, cfg locker.Config) *redisbackend.Backend {
		return onClient(t, redis.NewFailoverClient(failoverOptions(g, cfg)))
	},
	"own-cluster-client": func(t *testing.T, g *servertest.SentinelGroup, cfg locker.Config) *redisbackend.Backend {
		return onClient(t, redis.NewFailoverClusterClient(failoverOptions(g, cfg)))
	},
}

func TestPartitionedSentinelPrimaryGivesNoSecondHolder(t *testing.T) {
	servertest.Long(t)
	servertest.RequireIsolation(t)
	t.Parallel()
	for _, name := range []string{"url", "without-wait"} { // a failover client could not even reconnect
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			connect := sentinelUsers[name]
			group := servertest.Sentinel(t, servertest.SentinelOptions{})
			primary, err := group.Primary(t.Context())
			servertest.Must(t, err)
			holder := newIsland(group.Members[primary], append(group.Members, group.Sentinels...))
			held := hold(t, clientOn(t, connect(t, group, locker.Config{Dial: holder.dial})), "k")
			rival := process(t, group.URL, nil)
			holder.isolate()
			servertest.Must(t, group.Isolate(t.Context(), primary))
			contest(t, held, rival)()
		})
	}
}

// wantService requires that locks are granted and renewed for longer than any server's word lasts.
func wantService(t *testing.T, l locker.Locker, held locker.Lease) {
	t.Helper()
	for n, end := 0, time.Now().Add(5*time.Second); time.Now().Before(end); n++ {
		wantExtend(t, l, held, nil)
		release(t, l, acquire(t, l, try(fmt.Sprint("free", n))))
		time.Sleep(200 * time.Millisecond)
	}
}

func TestReplicasOfASentinelPrimaryMayFail(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, connect := range sentinelUsers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			group := servertest.Sentinel(t, servertest.SentinelOptions{})
			l := connect(t, group, locker.Config{})
			held := acquire(t, l, try("held"))
			servertest.Must(t, errors.Join(group.Members[1].Pause(t.Context()), group.Members[2].Kill(t.Context())))
			wantService(t, l, held)
		})
	}
}

func TestSentinelsMayFailWhileReplicasConfirm(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.Sentinel(t, servertest.SentinelOptions{})
	users, leases := make(map[string]*redisbackend.Backend), make(map[string]locker.Lease)
	for name, connect := range sentinelUsers {
		users[name] = connect(t, group, locker.Config{})
		leases[name] = acquire(t, users[name], try(name))
	}
	s := group.Sentinels
	servertest.Must(t, errors.Join(s[0].Kill(t.Context()), s[1].Pause(t.Context()), s[2].Pause(t.Context())))
	wantService(t, users["url"], leases["url"])
	wantService(t, users["own-client"], leases["own-client"])
	_, extendErr := users["without-wait"].Extend(t.Context(), leases["without-wait"])
	_, acquireErr := users["without-wait"].Acquire(t.Context(), try("another"))
	for _, err := range []error{extendErr, acquireErr} {
		if !errors.Is(err, locker.ErrUnavailable) || !strings.Contains(err.Error(), "+wait") {
			t.Errorf("without WAIT, a call returned %v, want ErrUnavailable with the remedy", err)
		}
	}
	do(t, group.Members[0], "acl", "setuser", "app", "+wait")
	wantExtend(t, users["without-wait"], leases["without-wait"], nil)
}

// The replica that does not confirm may have been promoted.
func TestOneOfTwoReplicasIsNoWitness(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.Sentinel(t, servertest.SentinelOptions{})
	l := open(t, group.URL)
	held := acquire(t, l, try("k"))
	servertest.Must(t, errors.Join(group.Sentinels[0].Kill(t.Context()), group.Sentinels[1].Kill(t.Context())))
	do(t, group.Members[2], "replicaof", "no", "one")
	servertest.Must(t, group.Members[2].Pause(t.Context())) // or the last Sentinel would undo that
	time.Sleep(11 * time.Second)                            // the replicas are counted again after 10 s
	for range 3 {
		if _, err := l.Extend(t.Context(), held); !errors.Is(err, locker.ErrUnavailable) {
			t.Fatalf("a renewal without witnesses returned %v", err)
		}
	}
}

// The process keeps its connections to the primary, but reaches no Sentinel.
func TestFailoverClientNeedsAWitness(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, name := range []string{"own-client", "own-cluster-client"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			group := servertest.Sentinel(t, servertest.SentinelOptions{Replicas: 1})
			l := sentinelUsers[name](t, group, locker.Config{})
			held := acquire(t, l, try("k"))
			for _, s := range group.Sentinels {
				servertest.Must(t, s.Kill(t.Context()))
			}
			do(t, group.Members[1], "replicaof", "no", "one")
			time.Sleep(2 * time.Second) // for longer than their word lasts
			if _, err := l.Extend(t.Context(), held); !errors.Is(err, locker.ErrUnavailable) {
				t.Errorf("a renewal without witnesses returned %v", err)
			}
		})
	}
}

// shardOfK returns a cluster with the indexes of the primary and the replica that have the key "k".
func shardOfK(t *testing.T) (cluster *servertest.RedisCluster, primary, replica int) {
	t.Helper()
	cluster = servertest.Cluster(t, servertest.ClusterOptions{})
	primary, err := cluster.Owner(t.Context(), topology.Slot("{k}"))
	servertest.Must(t, err)
	replica, err = cluster.Replica(t.Context(), primary)
	servertest.Must(t, err)
	return cluster, primary, replica
}

// The old primary misses a manual failover, and stays writable until its node timeout.
func TestPartitionedClusterPrimaryGivesNoSecondHolder(t *testing.T) {
	servertest.Long(t)
	servertest.RequireIsolation(t)
	t.Parallel()
	cluster, primary, replica := shardOfK(t)
	denyWait(t, cluster.Members...)
	do(t, cluster.Members[primary], "config", "set", "cluster-node-timeout", "60000")
	var held []*locker.Lock
	var holders []*island
	for i, rawURL := range []string{cluster.URL, asApp(cluster.URL)} {
		holder := newIsland(cluster.Members[primary], cluster.Members)
		holders = append(holders, holder)
		held = append(held, hold(t, process(t, fmt.Sprint(rawURL, "?prefix=", i), holder.dial), "k"))
	}
	for _, holder := range holders {
		holder.isolate()
	}
	servertest.Must(t, cluster.Isolate(t.Context(), primary))
	do(t, cluster.Members[replica], "cluster", "failover", "takeover")
	_, err := cluster.Owner(t.Context(), topology.Slot("{k}"))
	servertest.Must(t, err)
	for i, lock := range held {
		contest(t, lock, process(t, fmt.Sprint(cluster.URL, "?prefix=", i), nil))()
	}
}

// The holder reaches every server, so the other primaries must refuse to vouch.
func TestReplacedClusterPrimaryIsNotVouchedFor(t *testing.T) {
	servertest.Long(t)
	servertest.RequireIsolation(t)
	t.Parallel()
	cluster, primary, replica := shardOfK(t)
	do(t, cluster.Members[primary], "config", "set", "cluster-node-timeout", "60000")
	holder := newIsland(cluster.Members[primary], nil)
	holder.isolate()
	l := openConfig(t, cluster.URL, locker.Config{Dial: holder.dial})
	servertest.Must(t, cluster.Isolate(t.Context(), primary))
	do(t, cluster.Members[replica], "cluster", "failover", "takeover")
	_, err := cluster.Owner(t.Context(), topology.Slot("{k}"))
	servertest.Must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), eventTimeout)
	defer cancel()
	lease, err := l.Acquire(ctx, try("k"))
	servertest.Must(t, err)
	wantHonored(t, "a grant", lease, cluster.Members[replica])
}

func TestReplicaOfAClusterPrimaryMayHang(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	cluster, _, replica := shardOfK(t)
	l := open(t, cluster.URL)
	held := acquire(t, l, try("k"))
	servertest.Must(t, cluster.Members[replica].Pause(t.Context()))
	wantService(t, l, held)
}

// The other primaries have vouched for a grant that the replica has missed.
func TestPromotionInAClusterGivesNoSecondHolder(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	cluster, primary, replica := shardOfK(t)
	var cut cutOff
	holder := process(t, cluster.URL, cut.dial)
	do(t, cluster.Members[primary], "wait", 1, 5000) // for the marker
	do(t, cluster.Members[replica], "config", "set", "masterauth", "wrong", "masteruser", "nobody")
	do(t, cluster.Members[primary], "client", "kill", "type", "replica")
	held := hold(t, holder, "k")
	cut.Store(true)
	servertest.Must(t, cluster.Members[primary].Kill(t.Context()))
	do(t, cluster.Members[replica], "cluster", "failover", "takeover")
	_, err := cluster.Owner(t.Context(), topology.Slot("{k}"))
	servertest.Must(t, err)
	contest(t, held, process(t, cluster.URL, nil))()
}

// A member that returns empty has not met the others, so it is not new.
func TestRestartInAClusterGivesNoSecondHolder(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	cluster, primary, replica := shardOfK(t)
	var cut cutOff
	holder := process(t, cluster.URL, cut.dial)
	servertest.Must(t, cluster.Members[replica].Kill(t.Context())) // so that nobody takes over
	do(t, cluster.Members[primary], "config", "set", "appendonly", "no")
	do(t, cluster.Members[primary], "config", "rewrite")
	held := hold(t, holder, "k")
	cut.Store(true)
	servertest.Must(t, cluster.Members[primary].Wipe(t.Context()))
	servertest.Must(t, cluster.Complete(t.Context()))
	contest(t, held, process(t, cluster.URL, nil))()
}
