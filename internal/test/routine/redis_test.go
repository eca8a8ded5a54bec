package routine

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"net"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
	"github.com/locker/locker/redisbackend"
)

// appUser is the user of the application's own clients.
const appUser = "app"

// password is appUser's current password.
type password struct{ atomic.Pointer[string] }

func (p *password) get() string { return *p.Load() }

// rotate returns a new password, which is current from now on.
func (p *password) rotate() string {
	next := rand.Text()
	p.Store(&next)
	return next
}

// redisServers are the servers of a deployment that store locks. They share one certificate.
type redisServers struct {
	members  []*servertest.Server
	password password
}

// deployment returns what all Redis topologies have in common.
func (r *redisServers) deployment(t *testing.T, rawURL string) *deployment {
	t.Helper()
	r.rotate(t)
	d := &deployment{url: rawURL, urlTimesOut: true, ownTimesOut: true, outlastsPause: true, outlastsRefusal: true}
	d.rotate = action{play: func(s *scene) { r.rotate(s.t) }}
	d.reload = action{once: true, play: func(s *scene) {
		r.onEach(s.t, "config", "set", "maxmemory-policy", "volatile-lru")
		r.onEach(s.t, "script", "flush")
	}}
	if first := r.members[0]; first.TLS != nil {
		cert, _ := first.CertFiles()
		d.url += "?ca=" + url.QueryEscape(cert)
	}
	return d
}

func (r *redisServers) rotate(t *testing.T) {
	t.Helper()
	r.onEach(t, "acl", "setuser", appUser, "on", "resetpass", ">"+r.password.rotate(), "~*", "&*", "+@all")
}

func (r *redisServers) onEach(t *testing.T, command ...any) {
	t.Helper()
	for _, member := range r.members {
		servertest.Must(t, administer(t, member).Do(t.Context(), command...).Err())
	}
}

func administer(t *testing.T, server *servertest.Server) *redis.Client {
	t.Helper()
	client := redis.NewClient(&redis.Options{Network: "unix", Addr: server.Socket})
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func (r *redisServers) credentials() (user, password string) { return appUser, r.password.get() }

// dialer adds TLS if the servers need it, because go-redis leaves that to a custom dialer.
func (r *redisServers) dialer(dial dialFunc) dialFunc {
	if r.members[0].TLS == nil {
		return dial
	}
	config := r.members[0].TLS.Clone()
	config.ServerName = "127.0.0.1"
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return tls.Client(conn, config), nil
	}
}

func (r *redisServers) client(t *testing.T, addr string, dial dialFunc) *redis.Client {
	t.Helper()
	client := redis.NewClient(&redis.Options{Addr: addr, Dialer: r.dialer(dial), CredentialsProvider: r.credentials})
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// startLike starts another server with the certificate of like, if that has one.
func startLike(t *testing.T, like *servertest.Server, args ...string) *servertest.Server {
	t.Helper()
	if like.TLS != nil {
		cert, key := like.CertFiles()
		args = append(args, "--tls-cert-file", cert, "--tls-key-file", key, "--tls-ca-cert-file", cert, "--tls-replication", "yes")
	}
	server := servertest.Redis(t, servertest.RedisOptions{Private: true, TLS: like.TLS != nil, Args: args})
	server.TLS = like.TLS
	return server
}

// startFailing returns the address of a server that rejects every client.
func startFailing(t *testing.T, like *servertest.Server) string {
	t.Helper()
	return startLike(t, like, "--requirepass", rand.Text()).Addr
}

// onPool builds a Backend on a client with a pool.
func onPool(t *testing.T, client *redis.Client) (ownClient, error) {
	t.Helper()
	b, err := redisbackend.New(t.Context(), client, redisbackend.Options{})
	app := ownClient{Locker: b, fillPool: func() error {
		const idle = 6 // more than go-redis itself gets past
		for range idle {
			conn := client.Conn()
			defer conn.Close()
			_ = conn.Ping(t.Context()).Err() // it may be stale already
		}
		return nil
	}}
	app.fillPipelines = func() error { return fillPipelines(t.Context(), client) }
	app.sendPipeline = func() error { return renewTwoKinds(t.Context(), b) }
	return app, err
}

// fillPipelines runs pipelines that overlap, so that each takes a connection.
func fillPipelines(ctx context.Context, client *redis.Client) error {
	errs := make([]error, redis.DefaultPipelinePoolSize)
	var running sync.WaitGroup
	for i := range errs {
		running.Go(func() {
			pipe := client.Pipeline()
			pipe.Do(ctx, "wait", 9, 200) // blocks for 200 ms, because there are fewer replicas
			_, errs[i] = pipe.Exec(ctx)
		})
	}
	running.Wait()
	return errors.Join(errs...)
}

// renewTwoKinds renews a writer and a reader in one batch. They cannot share a script.
func renewTwoKinds(ctx context.Context, b *redisbackend.Backend) error {
	var leases []locker.Lease
	for _, shared := range []bool{false, true} {
		lease, err := b.Acquire(ctx, locker.Request{Key: rand.Text(), ID: rand.Text(), TTL: time.Minute, Shared: shared})
		if err != nil {
			return err
		}
		leases = append(leases, lease)
	}
	results := b.ExtendBatch(ctx, leases)
	return errors.Join(results[0].Err, results[1].Err)
}

// rejectAsLoading answers each command of a request as a server does that is loading its data.
func rejectAsLoading(request []byte) []byte {
	commands := 1 + bytes.Count(request, []byte("\r\n*"))
	return bytes.Repeat([]byte("-LOADING Redis is loading the dataset in memory\r\n"), commands)
}

func startRedis(t *testing.T, useTLS bool) *deployment {
	t.Helper()
	const syncAtOnce = "--repl-diskless-sync-delay"
	args := []string{syncAtOnce, "0"}
	if useTLS {
		args = append(args, "--tls-replication", "yes")
	}
	first := servertest.Redis(t, servertest.RedisOptions{TLS: useTLS, Args: args})
	host, port, _ := net.SplitHostPort(first.Addr)
	second := startLike(t, first, syncAtOnce, "0", "--replicaof", host, port)
	r := &redisServers{members: []*servertest.Server{first, second}}
	d := r.deployment(t, first.URL)
	d.ownPipelines = true
	d.onOwnClient = func(t *testing.T, dial dialFunc) (ownClient, error) {
		t.Helper()
		return onPool(t, r.client(t, first.Addr, dial))
	}
	if !useTLS {
		d.reject = rejectAsLoading
	}
	d.block = func(t *testing.T, key string) {
		t.Helper()
		replaceWithList(t, administer(t, first), key)
	}
	primary, replica := first, second
	swap := func(t *testing.T) {
		t.Helper()
		failOver(t, administer(t, primary), administer(t, replica))
		primary, replica = replica, primary
		d.rivalNet.route(first.Addr, primary.Addr)
	}
	d.switchover = action{once: true, keepsLocks: true, play: func(s *scene) {
		swap(s.t)
		s.net.route(first.Addr, primary.Addr)
		s.t.Cleanup(func() { swap(t) })
	}}
	return d
}

// replaceWithList gives a lock's key the wrong type.
func replaceWithList(t *testing.T, client redis.Cmdable, key string) {
	t.Helper()
	stored := redisbackend.DefaultPrefix + "{" + key + "}"
	deleted, err := client.Del(t.Context(), stored).Result()
	servertest.Must(t, errors.Join(err, client.RPush(t.Context(), stored, "foreign").Err()))
	if deleted != 1 {
		t.Fatalf("the server has no key %s", stored)
	}
}

// failOver makes a primary and its replica swap their roles. Their clients stay connected.
func failOver(t *testing.T, primary, replica *redis.Client) {
	t.Helper()
	reports := func(server *redis.Client, text string) bool {
		return strings.Contains(server.Info(t.Context(), "replication").Val(), text)
	}
	servertest.Eventually(t, "the replica is online", func() bool { return reports(primary, "state=online") })
	servertest.Must(t, primary.Do(t.Context(), "failover").Err())
	servertest.Eventually(t, "the servers have swapped", func() bool {
		return reports(replica, "role:master") && reports(primary, "master_failover_state:no-failover")
	})
}

func startSentinel(t *testing.T, useTLS bool) *deployment {
	t.Helper()
	group := servertest.Sentinel(t, servertest.SentinelOptions{TLS: useTLS})
	r := &redisServers{members: group.Members}
	d := r.deployment(t, group.URL)
	d.ownTimesOut = false // go-redis cannot connect while it waits for a Sentinel on a silent connection
	d.ownAwaitsAll = true
	d.endpoint, d.failing = group.Sentinels[0].Addr, startFailing(t, group.Members[0])
	d.onOwnClient = func(t *testing.T, dial dialFunc) (ownClient, error) {
		t.Helper()
		client := redis.NewFailoverClient(&redis.FailoverOptions{
			MasterName: servertest.SentinelName, SentinelAddrs: addrsOf(group.Sentinels),
			Dialer: r.dialer(dial), CredentialsProvider: r.credentials,
		})
		t.Cleanup(func() { _ = client.Close() })
		return onPool(t, client)
	}
	// SENTINEL FAILOVER does not wait for the replica to catch up, so it can lose locks.
	d.switchover = action{once: true, play: func(s *scene) { servertest.Must(s.t, group.Failover(s.ctx)) }}
	return d
}

func startCluster(t *testing.T, useTLS bool) *deployment {
	t.Helper()
	cluster := servertest.Cluster(t, servertest.ClusterOptions{TLS: useTLS})
	r := &redisServers{members: cluster.Members}
	spare, err := cluster.Replica(t.Context(), 0)
	servertest.Must(t, err)
	endpoint := cluster.Members[spare].Addr
	d := r.deployment(t, strings.Replace(cluster.URL, "://", "://"+endpoint+",", 1))
	d.endpoint, d.failing = endpoint, startFailing(t, cluster.Members[0])
	d.onOwnClient = func(t *testing.T, dial dialFunc) (ownClient, error) {
		t.Helper()
		client := redis.NewClusterClient(&redis.ClusterOptions{
			Addrs: addrsOf(cluster.Members), Dialer: r.dialer(dial), CredentialsProvider: r.credentials,
		})
		t.Cleanup(func() { _ = client.Close() })
		b, err := redisbackend.New(t.Context(), client, redisbackend.Options{})
		return ownClient{Locker: b}, err
	}
	next := 0 // each switchover takes another primary, because one that was just elected cannot hand over yet
	d.switchover = action{once: true, keepsLocks: true, play: func(s *scene) {
		primary := next
		next++
		switchOver := func() { servertest.Must(s.t, cluster.Failover(s.ctx, primary)) }
		report(s.t, extend(s, s.keyOn(cluster, primary), switchOver))
	}}
	return d
}

// keyOn returns a key that a primary of the cluster serves.
func (s *scene) keyOn(cluster *servertest.RedisCluster, primary int) string {
	for i := 0; ; i++ {
		key := s.keys + strconv.Itoa(i)
		slot, err := cluster.SlotOf(s.ctx, key)
		servertest.Must(s.t, err)
		owner, err := cluster.Owner(s.ctx, slot)
		servertest.Must(s.t, err)
		if owner == primary {
			return key
		}
	}
}

func startRedlock(t *testing.T, useTLS bool) *deployment {
	t.Helper()
	first := servertest.Redis(t, servertest.RedisOptions{Private: true, TLS: useTLS})
	r := &redisServers{members: []*servertest.Server{first, startLike(t, first), startLike(t, first)}}
	redistest.Remember(t, &servertest.RedisGroup{Members: r.members}, redisbackend.DefaultPrefix)
	scheme := "redlock://"
	if useTLS {
		scheme = "redlocks://"
	}
	d := r.deployment(t, scheme+strings.Join(addrsOf(r.members), ","))
	d.lacks = "WriteRecord"
	d.endpoint, d.failing = first.Addr, startFailing(t, first)
	if !useTLS {
		d.reject = rejectAsLoading
	}
	d.block = func(t *testing.T, key string) {
		t.Helper()
		for _, member := range r.members {
			replaceWithList(t, administer(t, member), key)
		}
	}
	d.onOwnClient = func(t *testing.T, dial dialFunc) (ownClient, error) {
		t.Helper()
		var clients []*redis.Client
		for _, member := range r.members {
			clients = append(clients, r.client(t, member.Addr, dial))
		}
		b, err := redisbackend.NewRedlock(t.Context(), clients, redisbackend.RedlockOptions{})
		return ownClient{Locker: b}, err
	}
	return d
}

func addrsOf(servers []*servertest.Server) (addrs []string) {
	for _, s := range servers {
		addrs = append(addrs, s.Addr)
	}
	return addrs
}
