package redisbackend_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
	"github.com/locker/locker/redisbackend"
)

// With TLS, go-redis cannot see that the server has closed an idle connection.
func TestAnyNumberOfStaleConnectionsCostsNoCall(t *testing.T) {
	t.Parallel()
	const idle = 30
	server := servertest.Redis(t, servertest.RedisOptions{TLS: true})
	client := redis.NewClient(&redis.Options{Addr: server.Addr, TLSConfig: server.TLS, PoolSize: idle})
	b := onClient(t, client)
	conns := make([]*redis.Conn, idle)
	for i := range conns {
		conns[i] = client.Conn()
		servertest.Must(t, conns[i].Ping(t.Context()).Err())
	}
	for _, conn := range conns {
		servertest.Must(t, conn.Close()) // returns it to the pool
	}
	admin := redis.NewClient(&redis.Options{Network: "unix", Addr: server.Socket})
	defer admin.Close()
	servertest.Must(t, admin.ClientKillByFilter(t.Context(), "type", "normal").Err())
	release(t, b, acquire(t, b, try("k")))
}

func TestOneKeyDoesNotFailItsBatch(t *testing.T) {
	t.Parallel()
	for name, commands := range map[string][][]any{
		"denied":     {{"acl", "setuser", "app", "resetkeys", "~locker:{[^1]*"}},
		"wrong type": {{"del", "locker:{1}"}, {"rpush", "locker:{1}", "foreign"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := start(t, "--user", "app", "on", ">s3cret", "~*", "&*", "+@all")
			b := open(t, "redis://app:s3cret@"+server.Addr)
			leases := make([]locker.Lease, 4)
			for i := range leases {
				leases[i] = acquire(t, b, try(strconv.Itoa(i)))
			}
			for _, command := range commands {
				servertest.Must(t, direct(t, server).Do(t.Context(), command...).Err())
			}
			for i, result := range b.ExtendBatch(t.Context(), leases) {
				if troubled := i == 1; troubled != (result.Err != nil) {
					t.Errorf("renewal %d: %v", i, result.Err)
				}
			}
		})
	}
}

func TestRedlockOpensWithAMinorityThatCannotVote(t *testing.T) {
	t.Parallel()
	group := servertest.RedisServers(t, 2)
	redistest.Remember(t, group, redisbackend.DefaultPrefix)
	for reason, args := range map[string][]string{
		"replica":  {"--replicaof", strings.ReplaceAll(group.Members[0].Addr, ":", " ")},
		"password": {"--requirepass", "another"},
	} {
		odd := start(t, args...)
		var log bytes.Buffer
		l, err := locker.OpenLocker(t.Context(), group.URL+","+odd.Addr, locker.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		servertest.Must(t, err)
		release(t, l, acquire(t, l, try(reason)))
		servertest.Must(t, l.Close())
		if !strings.Contains(log.String(), odd.Addr) {
			t.Errorf("%s: no warning names the server: %q", reason, &log)
		}
	}
}

func TestInvalidKeysDoNotReachTheServer(t *testing.T) {
	t.Parallel()
	type admin interface {
		locker.Locker
		locker.Inspector
		locker.Breaker
		Forget(ctx context.Context, key string) error
	}
	group := servertest.RedisServers(t, 3)
	for _, rawURL := range []string{group.Members[0].URL, group.URL} {
		var sent atomic.Bool
		spy := tap{beforeWrite: func(_ string, data []byte) {
			if bytes.Contains(data, []byte("invalid-key")) {
				sent.Store(true)
			}
		}}
		opened, err := locker.OpenLocker(t.Context(), rawURL, locker.Config{Dial: spy.dial})
		servertest.Must(t, err)
		defer opened.Close()
		l := opened.(admin)
		for _, key := range []string{"", "invalid-key\x00", "invalid-key\xff", strings.Repeat("invalid-key", 50)} {
			if held, err := l.Inspect(t.Context(), key); err != nil || held.Token != 0 {
				t.Errorf("Inspect(%.20q) = %+v, %v", key, held, err)
			}
			if err := l.Break(t.Context(), locker.Holding{Key: key, Token: 1}); !errors.Is(err, locker.ErrLost) {
				t.Errorf("Break(%.20q) = %v", key, err)
			}
			servertest.Must(t, l.Forget(t.Context(), key))
			release(t, l, locker.Lease{Key: key, ID: "id"})
		}
		if sent.Load() {
			t.Errorf("%s was sent an invalid key", rawURL)
		}
	}
}

// countingAcquires is a wrapper that leaves the keys alone.
type countingAcquires struct {
	locker.Locker
	acquires atomic.Int32
}

func (c *countingAcquires) Unwrap() locker.Locker { return c.Locker }

func (c *countingAcquires) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	c.acquires.Add(1)
	return c.Locker.Acquire(ctx, req)
}

// The Client tries every slot only if it has to doubt the backend's inspections.
func TestFullSemaphoreCostsOneAttempt(t *testing.T) {
	t.Parallel()
	const permits = 16
	b := open(t, start(t).URL)
	acquire(t, b, try("k"))
	for slot := 1; slot < permits; slot++ {
		acquire(t, b, try("k#slot"+strconv.Itoa(slot)))
	}
	counting := &countingAcquires{Locker: b}
	client, err := locker.New(counting)
	servertest.Must(t, err)
	defer client.Close()
	_, err = client.Acquire(t.Context(), "k", locker.WithPermits(permits), locker.WithNoWait())
	if n := counting.acquires.Load(); !errors.Is(err, locker.ErrHeld) || n != 1 {
		t.Errorf("got %v after %d attempts, want ErrHeld after 1", err, n)
	}
}
