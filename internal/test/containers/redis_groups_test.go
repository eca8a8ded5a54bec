package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client"
	"github.com/testcontainers/testcontainers-go"
	tcnetwork "github.com/testcontainers/testcontainers-go/network"

	"github.com/locker/locker/internal/test/servertest"
)

// group is servers that know each other by addresses on a network of their own. Clients reach them at ports of the host, also when one of
// them is cut off from the others.
type group struct {
	peers, clients *testcontainers.DockerNetwork
	subnet         netip.Prefix
	boxes          []*box
	servers        []*servertest.Server
}

func newGroup(t testing.TB, size int) *group {
	t.Helper()
	g := &group{clients: newNetwork(t), boxes: make([]*box, size), servers: make([]*servertest.Server, size)}
	// An address that a member can take again must lie in a subnet that was chosen by hand.
	const tries = 10
	for try := 1; ; try++ {
		g.subnet = netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(100 + rand.IntN(100)), byte(rand.IntN(256)), 0}), 24)
		peers, err := tcnetwork.New(t.Context(), tcnetwork.WithInternal(), tcnetwork.WithLabels(labels()),
			tcnetwork.WithIPAM(&network.IPAM{Config: []network.IPAMConfig{{Subnet: g.subnet}}}))
		if err == nil {
			g.peers = peers
			t.Cleanup(func() {
				if err := peers.Remove(context.Background()); err != nil {
					t.Error(err)
				}
			})
			return g
		}
		if try == tries {
			t.Fatal(err)
		}
	}
}

// ip is where the others find a server.
func (g *group) ip(i int) netip.Addr {
	ip := g.subnet.Addr().As4()
	ip[3] = byte(10 + i)
	return netip.AddrFrom4(ip)
}

func (g *group) addr(i int) string { return netip.AddrPortFrom(g.ip(i), 6379).String() }

// start starts some of the servers, at the same time.
func (g *group) start(t testing.TB, from, to int, recipe func(i int) recipe) {
	t.Helper()
	errs := make([]error, to)
	var all sync.WaitGroup
	for i := from; i < to; i++ {
		all.Go(func() {
			r := recipe(i).on(g.peers, fmt.Sprintf("r%d", i)).on(g.clients, fmt.Sprintf("client-r%d", i)) // the settings are those of the first
			r.opts = append(r.opts, testcontainers.WithEndpointSettingsModifier(func(at map[string]*network.EndpointSettings) {
				at[g.peers.Name].IPAMConfig = &network.EndpointIPAMConfig{IPv4Address: g.ip(i)}
			}))
			g.boxes[i], g.servers[i], errs[i] = start(t.Context(), r)
		})
	}
	all.Wait()
	for i, s := range g.servers[from:to] {
		if s != nil {
			s.Peer, s.URL = g.addr(from+i), "redis://"+s.Addr
			stopAfter(t, s)
		}
	}
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// part cuts a server off from the others, or lets it in again.
func (g *group) part(ctx context.Context, i int, away bool) error {
	b := g.boxes[i]
	if away {
		_, err := b.docker.NetworkDisconnect(ctx, g.peers.ID, client.NetworkDisconnectOptions{Container: b.GetContainerID(), Force: true})
		return err
	}
	_, err := b.docker.NetworkConnect(ctx, g.peers.ID, client.NetworkConnectOptions{
		Container:      b.GetContainerID(),
		EndpointConfig: &network.EndpointSettings{IPAMConfig: &network.EndpointIPAMConfig{IPv4Address: g.ip(i)}},
	})
	return err
}

// configured is a recipe for a Redis with a configuration that it may rewrite, and keeps when it loses its data, with what else it
// keeps in such files.
func configured(image, config string, keeps []string, args ...string) recipe {
	const file = "/data/redis.conf"
	r := redisRecipe(image)
	r.files = map[string][]byte{file: []byte("dir /data\nport 6379\nprotected-mode no\n" + config)}
	for _, name := range keeps {
		r.files[name] = nil
	}
	r.opts = []testcontainers.ContainerCustomizer{
		testcontainers.WithCmd(append([]string{file}, args...)...),
		// The official image loads modules at every start, of which the server writes into its file, and would load them twice.
		testcontainers.WithTmpfs(map[string]string{"/usr/local/lib/redis/modules": ""}),
	}
	return r
}

// imageOfGroup is imageOf for servers that are set up as a group, with settings and commands of Redis 7.0.
func imageOfGroup(t testing.TB) string {
	t.Helper()
	image := imageOf(t, "redis")
	if slices.ContainsFunc(versions, func(v version) bool { return v.alone && v.image() == image }) {
		t.Skipf("%s cannot be set up as the tests do it", image)
	}
	return image
}

// startSentinel starts a primary with two replicas, and three Sentinels.
func startSentinel(t testing.TB) *servertest.SentinelGroup {
	t.Helper()
	const members, all = 3, 6
	image, g := imageOfGroup(t), newGroup(t, all)
	g.start(t, 0, 1, func(int) recipe { return configured(image, servertest.SentinelMemberConfig(""), nil) })
	g.start(t, 1, all, func(i int) recipe {
		if i < members {
			return configured(image, servertest.SentinelMemberConfig(g.addr(0)), nil)
		}
		r := configured(image, servertest.SentinelConfig(g.addr(0)), nil, "--sentinel")
		r.serves = servertest.SentinelServes
		return r
	})
	group, err := servertest.NewSentinelGroup(t.Context(), g.servers[:members], g.servers[members:], g.part)
	if err != nil {
		t.Fatal(err)
	}
	tell(t, group.Members[0])
	return group
}

// startCluster starts a Redis Cluster of three primaries, each with a replica.
func startCluster(t testing.TB) *servertest.RedisCluster {
	t.Helper()
	const members = 6
	image, g := imageOfGroup(t), newGroup(t, members)
	g.start(t, 0, members, func(int) recipe {
		return configured(image, servertest.ClusterMemberConfig("/data"), []string{"/data/nodes.conf"})
	})
	cluster, err := servertest.NewRedisCluster(t.Context(), g.servers, g.part)
	if err != nil {
		t.Fatal(err)
	}
	tell(t, cluster.Members[0])
	return cluster
}
