package servertest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// RedisCluster is a Redis Cluster: three primaries, each with a third of the hash slots and a replica.
type RedisCluster struct {
	Members []*Server
	URL     string // for locker.Open

	ids        []string // the members' node IDs
	password   string
	bus        *bus  // nil if the members are remote
	proxyPorts []int // the members' proxy ports, if there is a bus
	part       partition

	mu      sync.Mutex
	elected map[int]time.Time // when the last Failover to each member ended
}

const (
	clusterPrimaries = 3
	// clusterNodeTimeout is how long a member may be silent, in milliseconds. It allows for a busy
	// machine.
	clusterNodeTimeout = 2000
	hashSlotsOfCluster = 16384
)

// ClusterOptions configures a Redis Cluster.
type ClusterOptions struct {
	Password      string // require this password
	TLS           bool   // require TLS; all members share one certificate
	DefaultTimers bool   // keep Redis's timeouts and delays, instead of shortening them
}

// StartRedisCluster starts a private cluster. The caller stops it.
func StartRedisCluster(ctx context.Context, opts ClusterOptions) (*RedisCluster, error) {
	program, err := lookPath("apt-get install redis-server, brew install redis, or your system's package of Redis or Valkey",
		"redis-server", "valkey-server")
	if err != nil {
		return nil, err
	}
	cert, err := certificateIf(opts.TLS)
	if err != nil {
		return nil, err
	}
	password := opts.Password
	c := &RedisCluster{
		Members: make([]*Server, 2*clusterPrimaries), ids: make([]string, 2*clusterPrimaries), proxyPorts: make([]int, 2*clusterPrimaries),
		password: password, bus: newBus(), elected: make(map[int]time.Time),
	}
	c.part.change = func(ctx context.Context, member int, away bool) error {
		c.bus.isolate(member, away)
		return c.Members[member].hide(ctx, away)
	}
	errs := make([]error, len(c.Members))
	var all sync.WaitGroup
	for i := range c.Members {
		all.Go(func() {
			var err error
			const tries = 10
			for try := 1; ; try++ {
				var port int
				if port, err = FreePort(ctx); err == nil {
					c.proxyPorts[i], err = c.bus.listen(ctx, i, port)
				}
				if err == nil {
					c.Members[i], err = startConfigured(ctx, program, password, cert, clusterConfig(opts, port, i, c.proxyPorts[i]), pingRedis)
				}
				if err == nil || !wasTaken(ctx, port, err) || try == tries {
					break
				}
			}
			errs[i] = err
		})
	}
	all.Wait()
	err = errors.Join(errs...)
	if err == nil {
		err = c.join(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, c.Stop())
	}
	user := ""
	if password != "" {
		user = ":" + password + "@"
	}
	scheme := "redis+cluster"
	if opts.TLS {
		scheme = "rediss+cluster"
	}
	c.URL = scheme + "://" + user + strings.Join(addrsOf(c.Members[:clusterPrimaries]), ",")
	return c, nil
}

// NewRedisCluster joins six remote servers that use [ClusterMemberConfig], and waits until the
// cluster is complete. The function part partitions a member, or reconnects it.
func NewRedisCluster(ctx context.Context, members []*Server, part func(ctx context.Context, member int, away bool) error) (*RedisCluster, error) {
	c := &RedisCluster{Members: members, ids: make([]string, len(members)), part: partition{change: part}, elected: make(map[int]time.Time)}
	c.URL = "redis+cluster://" + strings.Join(addrsOf(members[:clusterPrimaries]), ",")
	return c, c.join(ctx)
}

// ClusterMemberConfig returns the configuration of a member without a password. The member keeps its
// cluster state in folder, where it survives a loss of data.
func ClusterMemberConfig(folder string) string { return clusterMemberConfig(ClusterOptions{}, folder) }

func clusterMemberConfig(opts ClusterOptions, folder string) string {
	config := memberPersistence + fmt.Sprintf("cluster-enabled yes\ncluster-config-file %s\ncluster-allow-replica-migration no\n", path.Join(folder, "nodes.conf"))
	if !opts.DefaultTimers {
		config += quickReplication + fmt.Sprintf("cluster-node-timeout %d\ncluster-replica-validity-factor 0\n", clusterNodeTimeout)
	}
	if opts.Password != "" {
		config += "masterauth \"" + opts.Password + "\"\n"
	}
	return config
}

func clusterConfig(opts ClusterOptions, port, member, proxyPort int) func(folder string) string {
	return func(folder string) string {
		return clusterMemberConfig(opts, folder) + fmt.Sprintf("cluster-port %d\ncluster-announce-ip 127.0.0.1\ncluster-announce-bus-port %d\n"+
			"bind-source-addr %s\nprotected-mode no\n", port, proxyPort, sourceAddr(member))
	}
}

// join forms a cluster from the members.
func (c *RedisCluster) join(ctx context.Context) error {
	share := hashSlotsOfCluster / clusterPrimaries
	for i, m := range c.Members {
		id, err := m.ask(ctx, "CLUSTER", "MYID")
		if err != nil {
			return m.fail("join", err)
		}
		c.ids[i] = id.(string)
		commands := [][]string{{"CLUSTER", "SET-CONFIG-EPOCH", strconv.Itoa(i + 1)}}
		if i < clusterPrimaries {
			last := (i+1)*share - 1
			if i == clusterPrimaries-1 {
				last = hashSlotsOfCluster - 1
			}
			commands = append(commands, []string{"CLUSTER", "ADDSLOTSRANGE", strconv.Itoa(i * share), strconv.Itoa(last)})
		}
		for _, command := range commands {
			if _, err := m.ask(ctx, command...); err != nil {
				return m.fail("join", err)
			}
		}
	}
	for i, m := range c.Members {
		for j, other := range c.Members[:i] {
			host, port, _ := net.SplitHostPort(other.known())
			command := []string{"CLUSTER", "MEET", host, port}
			if c.bus != nil {
				command = append(command, strconv.Itoa(c.proxyPorts[j]))
			}
			if _, err := m.ask(ctx, command...); err != nil {
				return m.fail("join", err)
			}
		}
	}
	for i := clusterPrimaries; i < len(c.Members); i++ {
		m := c.Members[i]
		if err := eventually(ctx, "a member knows its primary", func(ctx context.Context) error {
			_, err := m.ask(ctx, "CLUSTER", "REPLICATE", c.ids[i-clusterPrimaries])
			return err
		}); err != nil {
			return err
		}
	}
	return c.Complete(ctx)
}

// Complete waits until every running member reports a healthy cluster, and is either a primary with
// hash slots or an up-to-date replica.
func (c *RedisCluster) Complete(ctx context.Context) error {
	return eventually(ctx, "the cluster is complete", func(ctx context.Context) error {
		for i, m := range c.Members {
			if c.part.gone(i, m) {
				continue
			}
			info, err := m.ask(ctx, "CLUSTER", "INFO")
			if err != nil {
				return err
			}
			known := infoField(info, "cluster_known_nodes")
			if state := infoField(info, "cluster_state"); state != "ok" || known != strconv.Itoa(len(c.Members)) {
				return fmt.Errorf("member %d says %s, and knows %s members", i, state, known)
			}
			info, err = m.ask(ctx, "INFO", "replication")
			if err != nil {
				return err
			}
			if infoField(info, "role") == "slave" && infoField(info, "master_link_status") != "up" {
				return fmt.Errorf("member %d has not caught up", i)
			}
			replicas, _ := strconv.Atoi(infoField(info, "connected_slaves"))
			if err := m.copied(ctx, replicas); err != nil {
				return err
			}
		}
		for hashSlot := range clusterPrimaries { // all members agree on the primaries
			if _, err := c.owner(ctx, hashSlot*hashSlotsOfCluster/clusterPrimaries); err != nil {
				return err
			}
		}
		return nil
	})
}

// Owner waits until all running members agree on a hash slot's primary, and returns its index.
func (c *RedisCluster) Owner(ctx context.Context, hashSlot int) (owner int, err error) {
	err = eventually(ctx, "all members agree who has a hash slot", func(ctx context.Context) (err error) {
		owner, err = c.owner(ctx, hashSlot)
		return err
	})
	return owner, err
}

func (c *RedisCluster) owner(ctx context.Context, hashSlot int) (int, error) {
	owner := -1
	for i, m := range c.Members {
		if c.part.gone(i, m) {
			continue
		}
		reply, err := m.ask(ctx, "CLUSTER", "SLOTS")
		if err != nil {
			return 0, err
		}
		one := -1
		for _, part := range reply.([]any) {
			p := part.([]any)
			if first, last := p[0].(int64), p[1].(int64); int64(hashSlot) >= first && int64(hashSlot) <= last {
				one = slices.Index(c.ids, p[2].([]any)[2].(string))
			}
		}
		switch {
		case one < 0 || c.part.gone(one, c.Members[one]):
			return 0, fmt.Errorf("member %d knows no member that is up and has hash slot %d", i, hashSlot)
		case owner >= 0 && owner != one:
			return 0, fmt.Errorf("hash slot %d is said to be that of member %d, and of member %d", hashSlot, owner, one)
		}
		owner = one
	}
	return owner, nil
}

// Isolate partitions a member from the others, which it notices after the node timeout. A member
// from [StartRedisCluster] also loses its clients, except on its Unix socket.
func (c *RedisCluster) Isolate(ctx context.Context, member int) error {
	return c.part.set(ctx, member, c.Members[member], true)
}

// Rejoin undoes Isolate.
func (c *RedisCluster) Rejoin(ctx context.Context, member int) error {
	return c.part.set(ctx, member, c.Members[member], false)
}

// Replica returns the index of a running replica of a member.
func (c *RedisCluster) Replica(ctx context.Context, of int) (int, error) {
	for i, m := range c.Members {
		if c.part.gone(i, m) {
			continue
		}
		info, err := m.ask(ctx, "INFO", "replication")
		if err != nil {
			return 0, err
		}
		if infoField(info, "role") == "slave" && net.JoinHostPort(infoField(info, "master_host"), infoField(info, "master_port")) == c.Members[of].known() {
			return i, nil
		}
	}
	return 0, fmt.Errorf("servertest: member %d has no replica", of)
}

// Failover promotes a member's replica gracefully, and waits until it is the primary.
func (c *RedisCluster) Failover(ctx context.Context, of int) error {
	if err := c.Complete(ctx); err != nil {
		return err
	}
	to, err := c.Replica(ctx, of)
	if err != nil {
		return err
	}
	if err := c.rested(ctx, to); err != nil {
		return err
	}
	// Redis counts from the start of the election, which can be long after the command. Even a
	// failover that returns an error may have started one.
	defer c.recordElection(to)
	if _, err := c.Members[to].ask(ctx, "CLUSTER", "FAILOVER"); err != nil {
		return c.Members[to].fail("fail over to", err)
	}
	return eventually(ctx, "a replica has taken over", func(ctx context.Context) error {
		info, err := c.Members[to].ask(ctx, "INFO", "replication")
		if err == nil && infoField(info, "role") != "master" {
			err = errors.New("it is not the primary yet")
		}
		if err == nil {
			err = c.Complete(ctx)
		}
		return err
	})
}

// rested waits until a member can be elected again, four node timeouts after its last election.
// During an earlier failover, its primary would pause all clients for the rest of that time
// (auth_retry_time in Redis's cluster_legacy.c).
func (c *RedisCluster) rested(ctx context.Context, member int) error {
	const rest = 4*clusterNodeTimeout*time.Millisecond + 200*time.Millisecond
	c.mu.Lock()
	last := c.elected[member]
	c.mu.Unlock()
	pause := time.NewTimer(time.Until(last.Add(rest)))
	defer pause.Stop()
	select {
	case <-pause.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// recordElection starts a member's rest.
func (c *RedisCluster) recordElection(member int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.elected[member] = time.Now()
}

// SlotOf returns a key's hash slot.
func (c *RedisCluster) SlotOf(ctx context.Context, key string) (int, error) {
	hashSlot, err := c.Members[0].ask(ctx, "CLUSTER", "KEYSLOT", key)
	if err != nil {
		return 0, err
	}
	return int(hashSlot.(int64)), nil
}

// Resharding is a hash slot migration in progress.
type Resharding struct {
	cluster  *RedisCluster
	hashSlot string
	from, to int
}

// Reshard starts to migrate a hash slot. Its primary then replies ASK for keys that it does not have.
func (c *RedisCluster) Reshard(ctx context.Context, hashSlot, to int) (*Resharding, error) {
	from, err := c.Owner(ctx, hashSlot)
	if err != nil {
		return nil, err
	}
	r := &Resharding{cluster: c, hashSlot: strconv.Itoa(hashSlot), from: from, to: to}
	if _, err := c.Members[to].ask(ctx, "CLUSTER", "SETSLOT", r.hashSlot, "IMPORTING", c.ids[from]); err != nil {
		return nil, c.Members[to].fail("reshard to", err)
	}
	if _, err := c.Members[from].ask(ctx, "CLUSTER", "SETSLOT", r.hashSlot, "MIGRATING", c.ids[to]); err != nil {
		return nil, c.Members[from].fail("reshard from", err)
	}
	return r, nil
}

// Move migrates the given keys, or all keys of the hash slot if none is given.
func (r *Resharding) Move(ctx context.Context, keys ...string) error {
	from, to := r.cluster.Members[r.from], r.cluster.Members[r.to]
	if len(keys) == 0 {
		found, err := from.ask(ctx, "CLUSTER", "GETKEYSINSLOT", r.hashSlot, "1000")
		if err != nil {
			return from.fail("reshard from", err)
		}
		for _, key := range found.([]any) {
			keys = append(keys, key.(string))
		}
	}
	if len(keys) == 0 {
		return nil
	}
	// Like an operator, omit REPLACE, so that a key that exists on both sides is an error.
	host, port, _ := net.SplitHostPort(to.known())
	command := []string{"MIGRATE", host, port, "", "0", "5000"}
	if r.cluster.password != "" {
		command = append(command, "AUTH", r.cluster.password)
	}
	if _, err := from.ask(ctx, append(append(command, "KEYS"), keys...)...); err != nil {
		return from.fail("reshard from", err)
	}
	return nil
}

// Finish migrates the remaining keys and assigns the hash slot to its new primary. The old one then
// replies MOVED.
func (r *Resharding) Finish(ctx context.Context) error {
	for {
		if err := r.Move(ctx); err != nil {
			return err
		}
		left, err := r.cluster.Members[r.from].ask(ctx, "CLUSTER", "COUNTKEYSINSLOT", r.hashSlot)
		if err != nil {
			return r.cluster.Members[r.from].fail("reshard from", err)
		}
		if left == int64(0) {
			break
		}
	}
	for _, i := range []int{r.to, r.from} {
		if _, err := r.cluster.Members[i].ask(ctx, "CLUSTER", "SETSLOT", r.hashSlot, "NODE", r.cluster.ids[r.to]); err != nil {
			return r.cluster.Members[i].fail("reshard", err)
		}
	}
	return nil
}

// Each calls do for all members concurrently.
func (c *RedisCluster) Each(do func(*Server) error) error {
	return (&RedisGroup{Members: c.Members}).Each(do)
}

// Stop stops all members.
func (c *RedisCluster) Stop() error {
	err := (&RedisGroup{Members: c.Members}).Stop()
	if c.bus != nil {
		c.bus.close()
	}
	return err
}

// Cluster is like [Redis], for StartRedisCluster.
func Cluster(tb testing.TB, opts ClusterOptions) *RedisCluster {
	tb.Helper()
	var c *RedisCluster
	useGroup(tb, func(ctx context.Context) (*RedisGroup, error) {
		var err error
		if c, err = StartRedisCluster(ctx, opts); err != nil {
			return nil, err
		}
		tb.Cleanup(c.bus.close) // after the members
		return &RedisGroup{Members: c.Members}, nil
	})
	return c
}
