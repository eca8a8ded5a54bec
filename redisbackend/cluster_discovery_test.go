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
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/topology"
)

// do runs a command over the server's Unix socket.
func do(t *testing.T, server *servertest.Server, args ...any) string {
	t.Helper()
	client := redis.NewClient(&redis.Options{
		Network: "unix", Addr: server.Socket, Protocol: 2,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}, // no DNS lookup
	})
	defer client.Close()
	reply, err := client.Do(t.Context(), args...).Result()
	if err != nil {
		t.Fatalf("%v: %v", args, err)
	}
	return fmt.Sprint(reply)
}

// clusterNode starts a node without slots or peers, and returns it with its bus port.
func clusterNode(t *testing.T, opts servertest.RedisOptions) (*servertest.Server, int) {
	t.Helper()
	bus, err := servertest.FreePort(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	opts.Args = append([]string{"--cluster-enabled", "yes", "--cluster-port", fmt.Sprint(bus)}, opts.Args...)
	return servertest.Redis(t, opts), bus
}

func awaitHealthy(t *testing.T, node *servertest.Server) {
	t.Helper()
	eventually(t, "the cluster is up", func() bool { return strings.Contains(do(t, node, "cluster", "info"), "state:ok") })
}

// takeAllSlots turns a node into a cluster of its own.
func takeAllSlots(t *testing.T, node *servertest.Server, epoch int) {
	t.Helper()
	do(t, node, "cluster", "set-config-epoch", epoch)
	do(t, node, "cluster", "addslotsrange", 0, 16383)
	awaitHealthy(t, node)
}

func loneCluster(t *testing.T, epoch int, opts servertest.RedisOptions) *servertest.Server {
	t.Helper()
	node, _ := clusterNode(t, opts)
	takeAllSlots(t, node, epoch)
	return node
}

// migratingPair returns a cluster of two nodes on host, with the slot of lock "k" open between them.
func migratingPair(t *testing.T, host string, args ...string) (from, to *servertest.Server) {
	t.Helper()
	to, bus := clusterNode(t, servertest.RedisOptions{Args: args})
	from = loneCluster(t, 1, servertest.RedisOptions{Args: args})
	_, port, _ := net.SplitHostPort(to.Addr)
	do(t, from, "cluster", "meet", host, port, bus)
	awaitHealthy(t, to)
	id := do(t, to, "cluster", "myid")
	eventually(t, "the nodes have met", func() bool { return strings.Contains(do(t, from, "cluster", "nodes"), id) })
	do(t, to, "cluster", "setslot", topology.Slot("{k}"), "importing", do(t, from, "cluster", "myid"))
	do(t, from, "cluster", "setslot", topology.Slot("{k}"), "migrating", id)
	return from, to
}

func TestClusterRedirectAddresses(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for host, args := range map[string][]string{
		"::1":       {"--bind", "127.0.0.1", "::1"},
		"127.0.0.1": {"--cluster-preferred-endpoint-type", "unknown-endpoint"},
	} {
		t.Run(args[len(args)-1], func(t *testing.T) {
			t.Parallel()
			listener, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
			if err != nil {
				t.Skip(err)
			}
			_ = listener.Close()
			from, to := migratingPair(t, host, args...)
			l := open(t, "redis+cluster://"+from.Addr)
			release(t, l, acquire(t, l, try("k")))
			if do(t, to, "dbsize") == "0" {
				t.Error("the lock did not follow the ASK redirect")
			}
		})
	}
}

// A node leaves, and its address then serves another cluster with a higher epoch.
func TestClusterFormerMember(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	stays, leaves := migratingPair(t, "127.0.0.1")
	assign := func(owner, other *servertest.Server) {
		for _, node := range []*servertest.Server{owner, other} {
			do(t, node, "cluster", "setslot", topology.Slot("{k}"), "node", do(t, owner, "cluster", "myid"))
		}
	}
	assign(leaves, stays)
	rawURL := "redis+cluster://" + stays.Addr
	informed, unaware := open(t, rawURL), open(t, rawURL)
	id := do(t, leaves, "cluster", "myid")
	do(t, leaves, "cluster", "reset", "hard")
	do(t, stays, "cluster", "forget", id)
	assign(stays, stays)
	takeAllSlots(t, leaves, 50)
	awaitHealthy(t, stays)
	acquire(t, open(t, rawURL), try("k"))

	for _, err := range informed.List(t.Context()) { // reloads the slots, over the old connections
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, l := range []locker.Locker{informed, unaware} {
		if _, err := l.Acquire(t.Context(), try("k")); !errors.Is(err, locker.ErrHeld) {
			t.Errorf("Acquire of a held lock: %v", err)
		}
		do(t, leaves, "client", "kill", "type", "normal") // as a new process at the address would
	}
	refuses(t, rawURL+","+leaves.Addr, "different clusters")
}

func TestClusterRebuiltBehindOneEndpoint(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	var at atomic.Pointer[servertest.Server]
	byAddress := servertest.RedisOptions{Args: []string{"--cluster-announce-ip", "127.0.0.1"}}
	at.Store(loneCluster(t, 9, byAddress))
	l := openConfig(t, "redis+cluster://endpoint", endpoint(&at))
	before := acquire(t, l, try("k"))
	if err := at.Swap(loneCluster(t, 1, byAddress)).Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	if after := acquire(t, l, try("k")); after.Token <= before.Token {
		t.Errorf("token %d follows %d", after.Token, before.Token)
	}
}

// The certificate names the endpoint but not the announced address, and the round trip is 300 ms.
func TestClusterTLSFarAway(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	node := loneCluster(t, 1, servertest.RedisOptions{
		TLS: true, Args: []string{"--tls-cluster", "yes", "--cluster-announce-ip", "127.0.0.9"},
	})
	link := conformance.NewNetwork()
	t.Cleanup(func() { _ = link.Close() })
	link.Delay(150*time.Millisecond, 150*time.Millisecond)
	l := openConfig(t, "rediss+cluster://localhost?ca="+certOf(node), locker.Config{
		Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return link.DialContext(ctx, network, node.Addr)
		},
	})
	release(t, l, acquire(t, l, request("k")))
}

func TestClusterNewClientDecidesHowToConnect(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	node := loneCluster(t, 1, servertest.RedisOptions{})
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		if addr != "translated:1" {
			return nil, errors.New("not reachable from here")
		}
		return new(net.Dialer).DialContext(ctx, network, node.Addr)
	}
	for name, change := range map[string]func(*redis.Options){
		"address": func(o *redis.Options) { o.Addr = "translated:1" },
		"dialer": func(o *redis.Options) {
			o.Dialer = func(ctx context.Context, network, _ string) (net.Conn, error) {
				return dial(ctx, network, "translated:1")
			}
		},
	} {
		client := redis.NewClusterClient(&redis.ClusterOptions{
			Addrs: []string{node.Addr}, Dialer: dial,
			NewClient: func(o *redis.Options) *redis.Client {
				change(o)
				return redis.NewClient(o)
			},
		})
		acquire(t, onClient(t, client), request(name))
	}
}

func TestClusterClientCredentials(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	node := loneCluster(t, 1, servertest.RedisOptions{})
	restricted(t, node, "on")
	do(t, node, "acl", "setuser", "default", "off")
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{node.Addr}, StreamingCredentialsProvider: streamed{}})
	acquire(t, onClient(t, wrapped{client}), request("k"))
}
