package redisbackend_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/auth"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
	"github.com/locker/locker/redisbackend"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// hook intercepts commands and pipelines.
type hook func(ctx context.Context, cmds []redis.Cmder, next func() error) error

func (hook) DialHook(next redis.DialHook) redis.DialHook { return next }

func (h hook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		return h(ctx, []redis.Cmder{cmd}, func() error { return next(ctx, cmd) })
	}
}

func (h hook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		return h(ctx, cmds, func() error { return next(ctx, cmds) })
	}
}

// onClient opens a Backend on client, and closes both after the test.
func onClient(t *testing.T, client redis.UniversalClient) *redisbackend.Backend {
	t.Helper()
	t.Cleanup(func() { _ = client.Close() })
	l, err := redisbackend.New(t.Context(), client, redisbackend.Options{SkipRecovery: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return l
}

type wrapped struct{ redis.UniversalClient }

// opaque hides its client in an unexported field.
type opaque struct{ hiddenClient }

type hiddenClient interface{ redis.UniversalClient }

func TestOpaqueClients(t *testing.T) {
	t.Parallel()
	server := start(t)
	pipeliner, err := direct(t, server).AutoPipeline()
	if err != nil {
		t.Fatal(err)
	}
	for _, client := range []redis.UniversalClient{opaque{direct(t, server)}, pipeliner} {
		l := onClient(t, client)
		release(t, l, acquire(t, l, request("k")))
	}
}

func TestUnusableClients(t *testing.T) {
	t.Parallel()
	ring := redis.NewRing(&redis.RingOptions{Addrs: map[string]string{"one": start(t).Addr}})
	defer ring.Close()
	multi, err := redis.NewMultiDBClient(t.Context(), &redis.MultiDBOptions{Clients: []redis.MultiDBClientConfig{
		{Options: &redis.Options{Addr: start(t).Addr}, Weight: 1},
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer multi.Close()
	pipeliner, err := multi.AutoPipeline()
	if err != nil {
		t.Fatal(err)
	}
	for want, clients := range map[string][]redis.UniversalClient{
		"*redis.MultiDBClient": {multi, wrapped{multi}, opaque{multi}, pipeliner},
		"nil":                  {nil, (*redis.Client)(nil), (*redis.ClusterClient)(nil), wrapped{}},
		"*redis.Ring":          {ring, wrapped{ring}, &wrapped{wrapped{ring}}, &opaque{wrapped{ring}}},
	} {
		for _, client := range clients {
			if _, err := redisbackend.New(t.Context(), client, redisbackend.Options{}); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("New(%T): %v, want %q", client, err, want)
			}
		}
	}
}

func TestExhaustedPool(t *testing.T) {
	t.Parallel()
	server := start(t)
	for _, timeout := range []time.Duration{time.Millisecond, time.Hour} {
		client := redis.NewClient(&redis.Options{Addr: server.Addr, PoolSize: 1, PipelinePoolSize: -1, PoolTimeout: timeout})
		l := onClient(t, wrapped{client})
		lease := acquire(t, l, try("k"))
		taken := client.Conn()
		if err := taken.Ping(t.Context()).Err(); err != nil {
			t.Fatal(err)
		}
		if _, err := l.Extend(t.Context(), lease); err != nil {
			t.Errorf("Extend: %v", err)
		}
		release(t, l, lease)
		_ = taken.Close()
	}
}

func TestHooksSeeTheCallersContext(t *testing.T) {
	t.Parallel()
	type span struct{}
	client := direct(t, start(t))
	l := onClient(t, client)
	var traced atomic.Int32
	client.AddHook(hook(func(ctx context.Context, cmds []redis.Cmder, next func() error) error {
		if cmds[0].Name() == "evalsha" && ctx.Value(span{}) != nil {
			traced.Add(1)
		}
		return next()
	}))
	ctx := context.WithValue(t.Context(), span{}, true)
	lease, acquireErr := l.Acquire(ctx, try("k"))
	_, extendErr := l.Extend(ctx, lease)
	if err := errors.Join(acquireErr, extendErr, l.Release(ctx, lease)); err != nil || traced.Load() != 3 {
		t.Errorf("the hook saw the context in %d of 3 calls (%v)", traced.Load(), err)
	}
}

// streamed provides the credentials of the user that restricted creates.
type streamed struct{}

func (streamed) Subscribe(auth.CredentialsListener) (auth.Credentials, auth.UnsubscribeFunc, error) {
	return auth.NewBasicCredentials("app", "s3cret"), func() error { return nil }, nil
}

func TestRedlockCopiesClientOptions(t *testing.T) {
	t.Parallel()
	group := servertest.RedisServers(t, 3)
	redistest.Remember(t, group, redisbackend.DefaultPrefix)
	var clients []*redis.Client
	for _, server := range group.Members {
		restricted(t, server, "on")
		do(t, server, "acl", "setuser", "default", "off")
		client := redis.NewClient(&redis.Options{
			Addr: server.Addr, StreamingCredentialsProvider: streamed{},
			MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeEnabled},
		})
		defer client.Close()
		clients = append(clients, client)
	}
	l, err := redisbackend.NewRedlock(t.Context(), clients, redisbackend.RedlockOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	release(t, l, acquire(t, l, request("k")))
}

// Held locks cost no goroutines and little memory, and their renewals share round trips.
func TestManyLocks(t *testing.T) {
	servertest.Long(t)
	server := start(t)
	l, admin := open(t, server.URL), direct(t, server)
	const n = 5000
	leases := make([]locker.Lease, n)
	goroutines, memory := runtime.NumGoroutine(), heap()
	for i := range leases {
		req := try(uuid.NewString())
		req.Lost = func(locker.Reason) {}
		leases[i] = acquire(t, l, req)
	}
	if more, each := runtime.NumGoroutine()-goroutines, (heap()-memory)/n; more > 10 || each > 350 {
		t.Errorf("%d locks cost %d goroutines, and %d bytes each", n, more, each)
	}
	extend := func(_ int, lease locker.Lease) {
		if _, err := l.Extend(t.Context(), lease); err != nil {
			t.Error(err)
		}
	}
	extend(0, leases[0]) // caches the script
	admin.ConfigResetStat(t.Context())
	transport.Each(leases, extend)
	if reads := transport.Info(admin.Info(t.Context()).Val()).Int("total_reads_processed"); reads == 0 || reads > n/10 {
		t.Errorf("the server received %d renewals in %d reads", n, reads)
	}
}

func heap() int {
	runtime.GC()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

func TestPipelineErrors(t *testing.T) {
	t.Parallel()
	for _, want := range []error{nil, net.ErrClosed} { // nil: the server lacks the script
		server := start(t, "--rename-command", "INFO", "") // so that calls do not share a script
		client := redis.NewClient(&redis.Options{Addr: server.Addr, PoolSize: 2})
		l := onClient(t, client)
		var pipelined atomic.Bool
		client.AddHook(hook(func(_ context.Context, cmds []redis.Cmder, next func() error) error {
			if len(cmds) > 1 && cmds[1].Name() == "evalsha" { // the first may carry the script
				pipelined.Store(true)
			}
			time.Sleep(10 * time.Millisecond) // other calls queue up
			if want != nil {
				return want
			}
			return next()
		}))
		transport.Each(make([]int, 50), func(i, _ int) {
			if _, err := l.Acquire(t.Context(), try(fmt.Sprint(i))); !errors.Is(err, want) {
				t.Errorf("Acquire: %v, want %v", err, want)
			}
		})
		if !pipelined.Load() {
			t.Error("no calls were pipelined")
		}
	}
}

func TestLeaseStartsAfterConnecting(t *testing.T) {
	t.Parallel()
	server := start(t)
	var dialed atomic.Pointer[time.Time]
	l := openConfig(t, server.URL, locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		dialed.Store(new(time.Now()))
		return new(net.Dialer).DialContext(ctx, network, addr)
	}})
	acquire(t, l, try("first"))
	do(t, server, "client", "kill", "type", "normal")
	if early := dialed.Load(); acquire(t, l, try("k")).Start.Before(*dialed.Load()) || dialed.Load() == early {
		t.Error("the lease does not start after its new connection was dialed")
	}
}

func TestFullPoolIsNamed(t *testing.T) {
	t.Parallel()
	server := start(t)
	for _, timeout := range []time.Duration{time.Millisecond, time.Hour} {
		client := redis.NewClient(&redis.Options{Addr: server.Addr, PoolSize: 1, PipelinePoolSize: -1, PoolTimeout: timeout})
		l := onClient(t, client)
		taken := client.Conn()
		servertest.Must(t, taken.Ping(t.Context()).Err())
		calls := []func(context.Context) error{
			func(ctx context.Context) error { _, err := l.Acquire(ctx, try("k")); return err },
			func(ctx context.Context) error { _, err := l.Inspect(ctx, "k"); return err },
			func(ctx context.Context) error { _, err := l.ReadRecord(ctx, "k"); return err },
			func(ctx context.Context) error { return redisbackend.NewGuard(client).Set(ctx, "k", nil, 1) },
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		transport.Each(calls, func(i int, call func(context.Context) error) {
			err := call(ctx)
			if !errors.Is(err, locker.ErrUnavailable) || !strings.Contains(err.Error(), "the application's pool is full (limit 1)") {
				t.Errorf("call %d with PoolTimeout %v: got %v, want an outage that names the pool", i, timeout, err)
			}
		})
		cancel()
		_ = taken.Close()
	}
}

// The application's commands hang on the server, and so fill its pool.
func TestFrozenServerIsNotBlamedOnPool(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	client := redis.NewClient(&redis.Options{Addr: server.Addr, PoolSize: 1, PipelinePoolSize: -1})
	l := onClient(t, client)
	taken := client.Conn()
	defer taken.Close()
	servertest.Must(t, taken.Ping(t.Context()).Err())
	servertest.Must(t, server.Pause(t.Context()))
	defer func() { servertest.Must(t, server.Resume(t.Context())) }()
	_, err := l.Acquire(t.Context(), try("k"))
	if !errors.Is(err, locker.ErrUnavailable) || strings.Contains(err.Error(), "application's pool") {
		t.Errorf("got %v, want an outage of the server", err)
	}

	// A Guard has no connection of its own on which to try the server.
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	err = redisbackend.NewGuard(client).Set(ctx, "k", nil, 1)
	if err == nil || !strings.Contains(err.Error(), "the server is not replying") {
		t.Errorf("a Guard returned %v, want an error that names the server too", err)
	}
}
