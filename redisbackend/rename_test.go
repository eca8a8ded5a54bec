package redisbackend_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
)

// addPrefix is a hook that moves the keys of scripts into the namespace "shop:".
func addPrefix(_ context.Context, cmds []redis.Cmder, next func() error) error {
	for _, cmd := range cmds {
		if strings.HasPrefix(cmd.Name(), "eval") {
			keys := cmd.Args()[3:][:cmd.Args()[2].(int)]
			for i, key := range keys {
				keys[i] = fmt.Sprint("shop:", key)
			}
		}
	}
	return next()
}

// addPrefixUnseen is like addPrefix, but leaves the commands as it has found them.
func addPrefixUnseen(ctx context.Context, cmds []redis.Cmder, next func() error) error {
	for _, cmd := range cmds {
		defer copy(cmd.Args(), slices.Clone(cmd.Args()))
	}
	return addPrefix(ctx, cmds, next)
}

// mask is a hook that overwrites the arguments of commands that have been sent, as for a log.
func mask(_ context.Context, cmds []redis.Cmder, next func() error) error {
	err := next()
	for _, cmd := range cmds {
		for i := 1; i < len(cmd.Args()); i++ {
			cmd.Args()[i] = "?"
		}
	}
	return err
}

func addPrefixAndMask(ctx context.Context, cmds []redis.Cmder, next func() error) error {
	return mask(ctx, cmds, func() error { return addPrefix(ctx, cmds, next) })
}

func changeNothing(_ context.Context, _ []redis.Cmder, next func() error) error { return next() }

// exhaust takes a client's only connection.
func exhaust(t *testing.T, client *redis.Client) *redis.Conn {
	t.Helper()
	taken := client.Conn()
	servertest.Must(t, taken.Ping(t.Context()).Err())
	return taken
}

func TestHookThatRenamesKeys(t *testing.T) {
	t.Parallel()
	for name, hooks := range map[string]struct{ beforeNew, afterNew hook }{
		"in place":              {addPrefix, changeNothing},
		"unseen":                {addPrefixUnseen, changeNothing},
		"added late":            {changeNothing, addPrefix},
		"masked":                {addPrefixAndMask, changeNothing},
		"masked and added late": {changeNothing, addPrefixAndMask},
		"added after a mask":    {mask, addPrefix},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := start(t)
			client := redis.NewClient(&redis.Options{Addr: server.Addr, PoolSize: 1, PipelinePoolSize: -1})
			client.AddHook(hooks.beforeNew)
			l := onClient(t, client)
			client.AddHook(hooks.afterNew)
			reader, withdrawn := try("shared"), try("withdrawn")
			reader.Shared = true
			exclusive, shared := acquire(t, l, try("exclusive")), acquire(t, l, reader)
			acquire(t, l, withdrawn)
			other := open(t, "redis://"+server.Addr+"?prefix=shop:locker:")
			if _, err := other.Acquire(t.Context(), try("exclusive")); !errors.Is(err, locker.ErrHeld) {
				t.Errorf("with the same prefix in a URL: got %v, want ErrHeld", err)
			}

			for i, call := range []func(context.Context) error{
				func(ctx context.Context) error { _, err := l.Extend(ctx, exclusive); return err },
				func(ctx context.Context) error { _, err := l.Extend(ctx, shared); return err },
				func(ctx context.Context) error { return l.Release(ctx, exclusive) },
				func(ctx context.Context) error { return l.Release(ctx, shared) },
				func(ctx context.Context) error { return l.Release(ctx, cleanUp(withdrawn)) },
			} {
				taken := exhaust(t, client)
				ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
				if err := call(ctx); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("call %d: got %v, want it to wait for the pool", i, err)
				}
				cancel()
				servertest.Must(t, taken.Close())
				servertest.Must(t, call(t.Context()))
			}
			for _, key := range []string{"exclusive", "shared", "withdrawn"} {
				acquire(t, other, try(key))
			}
			if stray := direct(t, server).Keys(t.Context(), "locker:*").Val(); len(stray) > 0 {
				t.Errorf("keys outside the namespace: %q", stray)
			}
		})
	}
}

func TestHookThatMasksKeepsTheReserve(t *testing.T) {
	t.Parallel()
	client := redis.NewClient(&redis.Options{Addr: start(t).Addr, PoolSize: 1, PipelinePoolSize: -1})
	client.AddHook(hook(mask))
	l := onClient(t, client)
	lease := acquire(t, l, try("k"))
	defer exhaust(t, client).Close()
	_, err := l.Extend(t.Context(), lease)
	servertest.Must(t, err)
	release(t, l, lease)
}

// The manual tells the users of such a client to keep the default prefix.
func TestClusterClientHookRenamesNothing(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	node := loneCluster(t, 1, servertest.RedisOptions{})
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{node.Addr}})
	client.AddHook(hook(addPrefix))
	acquire(t, onClient(t, client), try("k"))
	other := open(t, "redis+cluster://"+node.Addr)
	if _, err := other.Acquire(t.Context(), try("k")); !errors.Is(err, locker.ErrHeld) {
		t.Errorf("with the default prefix: got %v, want ErrHeld", err)
	}
}

// renamingConn renames keys as a proxy would, for the reserve too.
type renamingConn struct{ net.Conn }

func (c renamingConn) Write(data []byte) (int, error) {
	return c.Conn.Write(bytes.ReplaceAll(data, []byte("locker:{"), []byte("tenant:{")))
}

func TestOtherHooksAndProxiesKeepTheReserve(t *testing.T) {
	t.Parallel()
	client := redis.NewClient(&redis.Options{
		Addr: start(t).Addr, PoolSize: 1, PipelinePoolSize: -1,
		Dialer: func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, addr)
			return renamingConn{conn}, err
		},
	})
	client.AddHook(hook(changeNothing))
	l := onClient(t, client)
	lease := acquire(t, l, try("k"))
	defer exhaust(t, client).Close()
	release(t, l, lease)
	if _, err := l.Extend(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf("Extend after Release: got %v, want ErrLost", err)
	}
}
