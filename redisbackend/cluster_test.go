package redisbackend_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
	"github.com/locker/locker/redisbackend"
	"github.com/locker/locker/redisbackend/internal/topology"
	"github.com/locker/locker/redisbackend/internal/transport"
)

func TestClusterURLs(t *testing.T) {
	t.Parallel()
	for rawURL, word := range map[string]string{
		"redis+cluster://u:s3cret@h1,h2/1":             "a cluster has only database 0",
		"redis+cluster:///":                            "names no servers",
		"redis+cluster://h1?pasword=s3cret":            `unsupported URL parameter "pasword"`,
		"redis+cluster://h1?ca=x":                      "write rediss+cluster://",
		"rediss+cluster://h1?ca=/does/not/exist":       "parameter ca: no such file",
		"redis+cluster://h1?replicas=-1":               "replicas must be an integer of at least 0",
		"redis+cluster://u:s3cret@127.0.0.1:1,[::1]:1": "cannot read the cluster's slots",
	} {
		refuses(t, rawURL, word)
	}
}

func TestWrongClusters(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	refuses(t, "redis+cluster://"+start(t).Addr, "the server is not part of a cluster (write redis://")
	cluster := servertest.Cluster(t, servertest.ClusterOptions{Password: "s3cret"})
	addr := cluster.Members[0].Addr
	refuses(t, "redis+cluster://"+addr, "requires a password")
	refuses(t, "redis+cluster://:s3cret2@"+addr, "rejected the user name or password")

	alone := open(t, "redis://:s3cret@"+addr)
	eventually(t, "somebody who uses one server of a cluster is told", func() bool {
		_, err := alone.Acquire(t.Context(), try(rand.Text()))
		return err != nil && strings.Contains(err.Error(), "write redis+cluster://")
	})

	// Any one that can be reached is enough, also a replica.
	l := open(t, "redis+cluster://:s3cret@127.0.0.1:1,"+cluster.Members[5].Addr)
	for i := range 9 {
		release(t, l, acquire(t, l, request(fmt.Sprint(i))))
	}

	// A shard that is down altogether, and with it the whole cluster.
	if err := errors.Join(cluster.Members[1].Kill(t.Context()), cluster.Members[4].Kill(t.Context())); err != nil {
		t.Fatal(err)
	}
	admin := redis.NewClient(&redis.Options{Addr: addr, Password: "s3cret"})
	defer admin.Close()
	eventually(t, "the cluster is down", func() bool {
		return strings.Contains(admin.ClusterInfo(t.Context()).Val(), "cluster_state:fail")
	})
	refuses(t, cluster.URL, "the cluster is down")
	began := time.Now()
	_, err := l.Acquire(t.Context(), request("k"))
	if took := time.Since(began); err == nil || errors.Is(err, locker.ErrHeld) || took > 7*time.Second {
		t.Errorf("acquire after %v: %v", took, err)
	}
}

func TestSlots(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	cluster := servertest.Cluster(t, servertest.ClusterOptions{})
	for _, key := range []string{"locker:{k}", "app:{invoice/42}", "{ä%7B%7D}", "locker:{" + strings.Repeat("x", 500) + "}:seen"} {
		slot, err := cluster.SlotOf(t.Context(), key)
		if err != nil || slot != topology.Slot(key) {
			t.Errorf("the slot of %q is %d, want %d (%v)", key, topology.Slot(key), slot, err)
		}
	}

	// A client of go-redis is as good as a URL, and stays open.
	client := redistest.DirectCluster(t, cluster)
	l, err := redisbackend.New(t.Context(), client, redisbackend.Options{Replicas: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	if early := l.Capabilities().EarlyFree; early != locker.EarlyFreeRestart {
		t.Errorf("with all replicas demanded EarlyFree is %v", early)
	}
	other := open(t, cluster.URL)
	if early := other.Capabilities().EarlyFree; early != locker.EarlyFreeRestart|locker.EarlyFreeFailover {
		t.Errorf("without replicas EarlyFree is %v", early)
	}

	// Locks on all servers, which wake waiters elsewhere.
	leases := make(map[string]locker.Lease)
	for i := range 30 {
		key := fmt.Sprint("key ", i)
		leases[key] = acquire(t, l, request(key))
	}
	listed := make(map[string]bool)
	for h, err := range other.List(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		listed[h.Key] = h.Token == leases[h.Key].Token
	}
	if !maps.Equal(listed, maps.Collect(func(yield func(string, bool) bool) {
		for key := range leases {
			if !yield(key, true) {
				return
			}
		}
	})) {
		t.Errorf("List tells of %v", listed)
	}
	// Without a message, a handoff takes over a second. Each server has about ten of them, so their
	// sum tells a server that wakes nobody from a stall of the machine.
	var total time.Duration
	for key, lease := range leases {
		if _, err := l.Extend(t.Context(), lease); err != nil {
			t.Errorf("extend: %v", err)
		}
		waiting := wait(t.Context(), t, other, request(key), 1)
		release(t, l, lease)
		released := time.Now()
		next := granted(t, waiting, eventTimeout)
		total += next.at.Sub(released)
		release(t, other, next.lease)
	}
	if total > 5*time.Second {
		t.Errorf("%d handoffs took %v: not all were by a message", len(leases), total)
	}
	if err := l.Close(); err != nil {
		t.Error(err)
	}
	if err := client.Ping(t.Context()).Err(); err != nil {
		t.Errorf("the caller's client after Close: %v", err)
	}
}

// A hung primary delays only its own locks.
func testClusterHungServer(t *testing.T) {
	t.Parallel()
	cluster := servertest.Cluster(t, servertest.ClusterOptions{})
	l := open(t, cluster.URL)
	leases := make(map[int][]locker.Lease)
	for i := range 60 {
		lease := acquire(t, l, request(fmt.Sprint(i)))
		owner := topology.Slot("locker:{"+lease.Key+"}") * 3 / 16384
		leases[owner] = append(leases[owner], lease)
	}
	if err := cluster.Members[1].Pause(t.Context()); err != nil {
		t.Fatal(err)
	}
	// The calls to the hung server stay pending until the others have returned, or for
	// transport.Timeout.
	ctx, cancel := context.WithCancel(t.Context())
	var hung, healthy sync.WaitGroup
	for _, lease := range leases[1] {
		hung.Go(func() { _, _ = l.Extend(ctx, lease) })
	}
	for _, lease := range slices.Concat(leases[0], leases[2]) {
		healthy.Go(func() {
			began := time.Now()
			if _, err := l.Extend(ctx, lease); err != nil || time.Since(began) > transport.Timeout/2 {
				t.Errorf("extend beside a server that hangs took %v: %v", time.Since(began), err)
			}
		})
	}
	healthy.Wait()
	cancel()
	hung.Wait()
	slot := topology.Slot("locker:{" + leases[1][0].Key + "}")
	if owner, err := cluster.Owner(t.Context(), slot); err != nil || owner != 4 {
		t.Fatalf("the slots are those of member %d: %v", owner, err)
	}
	eventually(t, "the replica that has taken over is found", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond) // as a heartbeat, which does not wait for its last try
		defer cancel()
		_, err := l.Extend(ctx, leases[1][0])
		return err == nil
	})
	if err := cluster.Members[1].Resume(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// Locks keep working while their slot migrates.
func TestClusterResharding(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	cluster := servertest.Cluster(t, servertest.ClusterOptions{})
	l, other := open(t, cluster.URL), open(t, cluster.URL)
	const key = "k"
	slot := topology.Slot("locker:{" + key + "}")
	fresh := sameSlot(slot, 12) // locks in the same slot, that are new in each phase
	held := acquire(t, l, request(key))
	waiting := wait(t.Context(), t, other, request(key), 1)
	queued := acquire(t, l, request(fresh[0]))
	ctx, cancel := context.WithCancel(t.Context())
	quitting := request(fresh[0])
	quitter := wait(ctx, t, other, quitting, 1)

	// A heartbeat goes on through all phases.
	client, err := locker.New(l, locker.WithTTL(3*time.Second))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	beating, err := client.Acquire(t.Context(), fresh[1])
	if err != nil {
		t.Fatal(err)
	}

	from, err := cluster.Owner(t.Context(), slot)
	if err != nil {
		t.Fatal(err)
	}
	unmoved := acquire(t, l, request(fresh[11]))
	next := 2
	works := func(phase string) {
		t.Helper()
		for range 2 {
			lease, err := l.Acquire(t.Context(), request(fresh[next]))
			if err == nil {
				lease, err = l.Extend(t.Context(), lease)
			}
			if err != nil {
				t.Errorf("%s: a new lock: %v", phase, err)
				return
			}
			if _, err := other.Acquire(t.Context(), try(fresh[next])); !errors.Is(err, locker.ErrHeld) {
				t.Errorf("%s: a lock that is held: %v", phase, err)
			}
			if err := l.Release(t.Context(), lease); err != nil {
				t.Errorf("%s: release: %v", phase, err)
			}
			next++
		}
		extended, err := l.Extend(t.Context(), held)
		if err != nil {
			t.Errorf("%s: extend: %v", phase, err)
			return
		}
		held = extended
		if _, err := other.Inspect(t.Context(), fresh[next-1]); err != nil {
			t.Errorf("%s: inspect: %v", phase, err)
		}
	}

	resharding, err := cluster.Reshard(t.Context(), slot, (from+1)%3)
	if err != nil {
		t.Fatal(err)
	}
	works("nothing is moved yet")
	release(t, l, unmoved)
	// The state first, without the queue: waiters must not begin another one on the other side.
	if err := resharding.Move(t.Context(), "locker:{"+key+"}", "locker:{"+fresh[0]+"}"); err != nil {
		t.Fatal(err)
	}
	works("the locks are moved, and their queues are not")
	rest(t.Context(), 2*time.Second) // waiters have polled
	// What is released in between is handed over in the end.
	release(t, l, queued)
	if err := resharding.Finish(t.Context()); err != nil {
		t.Fatal(err)
	}
	works("all is moved")
	cancel()
	if a := <-quitter; a.err == nil {
		release(t, other, a.lease)
	} else {
		release(t, other, cleanUp(quitting))
	}
	release(t, l, held)
	last := granted(t, waiting, 10*time.Second)
	if last.lease.Token <= held.Token {
		t.Errorf("token %d follows %d", last.lease.Token, held.Token)
	}
	release(t, other, last.lease)
	if err := beating.Err(); err != nil {
		t.Errorf("the lock with a heartbeat: %v", err)
	}
	if err := beating.Release(t.Context()); err != nil {
		t.Errorf("release: %v", err)
	}
	acquire(t, l, try(fresh[0]))
}

// sameSlot returns n lock names in the given slot.
func sameSlot(slot, n int) (keys []string) {
	for i := 0; len(keys) < n; i++ {
		if key := fmt.Sprint("same", i); topology.Slot("locker:{"+key+"}") == slot {
			keys = append(keys, key)
		}
	}
	return keys
}

// A replica replaces a killed primary. Confirmed locks stay held, and waiters keep waiting.
func TestClusterFailover(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, params := range []string{"?replicas=1", ""} {
		t.Run(params, func(t *testing.T) {
			t.Parallel()
			cluster := servertest.Cluster(t, servertest.ClusterOptions{})
			l, other := open(t, cluster.URL+params), open(t, cluster.URL+params)
			client, err := locker.New(l, locker.WithTTL(20*time.Second))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = client.Close() })
			lock, err := client.Acquire(t.Context(), "k")
			if err != nil {
				t.Fatal(err)
			}
			waiting := wait(t.Context(), t, other, request("k"), 1)
			slot := topology.Slot("locker:{k}")
			owner, err := cluster.Owner(t.Context(), slot)
			if err != nil {
				t.Fatal(err)
			}
			if err := cluster.Members[owner].Kill(t.Context()); err != nil {
				t.Fatal(err)
			}
			eventually(t, "a renewal reaches the new primary", func() bool {
				began := time.Now()
				err := lock.Extend(t.Context())
				if err != nil && !errors.Is(err, locker.ErrUnavailable) || err == nil && params != "" {
					t.Fatalf("extend during the failover: %v", err)
				}
				reached := err == nil || errors.Is(err, transport.ErrReplicas)
				if took := time.Since(began); !reached && took < transport.Timeout {
					t.Fatalf("extend gave up after %v: %v", took, err)
				}
				return reached
			})
			if next, err := cluster.Owner(t.Context(), slot); err != nil || next == owner {
				t.Fatalf("the slots are those of member %d: %v", next, err)
			}
			if err := cluster.Members[owner].Start(t.Context()); err != nil {
				t.Fatal(err)
			}
			if err := cluster.Complete(t.Context()); err != nil {
				t.Fatal(err)
			}
			if err := lock.Extend(t.Context()); err != nil {
				t.Errorf("extend when the old primary is a replica: %v", err)
			}
			eventually(t, "the request waits at the new primary", func() bool { return waiters(t, other, "k") == 1 })
			if err := lock.Release(t.Context()); err != nil {
				t.Errorf("release: %v", err)
			}
			next := granted(t, waiting, 10*time.Second)
			if next.lease.Token <= lock.Token() {
				t.Errorf("token %d follows %d", next.lease.Token, lock.Token())
			}
			release(t, other, next.lease)
		})
	}
}

// The holder still reaches a partitioned primary. With a required replica, it loses the lock before
// another client acquires it. Otherwise it loses it once the primary stops by itself.
func TestClusterIsolatedPrimary(t *testing.T) {
	servertest.Long(t)
	servertest.RequireIsolation(t)
	t.Parallel()
	for _, params := range []string{"?replicas=1", ""} {
		t.Run(params, func(t *testing.T) {
			t.Parallel()
			const ttl = 2 * time.Second
			cluster := servertest.Cluster(t, servertest.ClusterOptions{})
			slot := topology.Slot("locker:{k}")
			owner, err := cluster.Owner(t.Context(), slot)
			if err != nil {
				t.Fatal(err)
			}
			old := cluster.Members[owner]
			isolated := make(chan struct{})
			dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
				var d net.Dialer
				select {
				case <-isolated:
					if addr == old.Addr {
						return d.DialContext(ctx, "unix", old.Socket)
					}
					return nil, errors.New("the other side of a partition")
				default:
					return d.DialContext(ctx, network, addr)
				}
			}
			client, err := locker.New(redistest.Open(t, cluster.URL+params, locker.Config{Dial: dial}), locker.WithTTL(ttl))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = client.Close() })
			lock, err := client.Acquire(t.Context(), "k")
			if err != nil {
				t.Fatal(err)
			}
			close(isolated)
			if err := cluster.Isolate(t.Context(), owner); err != nil {
				t.Fatal(err)
			}
			if next, err := cluster.Owner(t.Context(), slot); err != nil || next == owner {
				t.Fatalf("the slot is that of member %d: %v", next, err)
			}
			next := acquire(t, redistest.Open(t, cluster.URL, locker.Config{}), lasting(request("k"), ttl))
			if lock.Err() == nil {
				t.Errorf("another has been granted the lock, and the holder trusts it for another %v", time.Until(lock.Deadline()))
			}
			if next.Token <= lock.Token() {
				t.Errorf("token %d follows %d", next.Token, lock.Token())
			}
		})
	}
}
