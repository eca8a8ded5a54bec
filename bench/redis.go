package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/bsm/redislock"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"

	"github.com/locker/locker/internal/test/servertest"
	_ "github.com/locker/locker/redisbackend"
)

func init() { logging.Disable() } //nolint:gochecknoinits // also in tests, go-redis would print the errors that it returns

var redisSystem = system{
	name: "redis",
	start: func(ctx context.Context) (string, func() error, error) {
		s, err := servertest.StartRedis(ctx, servertest.RedisOptions{Private: true, Args: []string{"--appendonly", "no"}})
		if err != nil {
			return "", nil, err
		}
		return s.URL, s.Stop, nil
	},
	watch:     newRedisMonitor,
	reference: "rueidislock",
	targets:   append(budget(0.9), redisHandoffBudget...),
	held:      10_000,
	peers: []peer{
		{name: ours, open: openLocker},
		{name: "redislock", module: "github.com/bsm/redislock", open: openRedislock, mute: true},
		{name: "redsync", module: "github.com/go-redsync/redsync/v4", open: openRedsync, mute: true},
		{name: "rueidislock", module: "github.com/redis/rueidis", open: openRueidislock},
		{name: tickerName, open: openRedisTicker},
	},
}

// openRedis makes the client that the peers on go-redis share, with that library's own settings.
func openRedis(rawURL string) (*redis.Client, error) {
	opts, err := redis.ParseURL(rawURL)
	if err != nil {
		return nil, err
	}
	opts.PoolSize = 64 // room for every goroutine of a contended scenario
	return redis.NewClient(opts), nil
}

type redislockClient struct {
	redis *redis.Client
	*redislock.Client
	ttl time.Duration
}

func openRedislock(_ context.Context, rawURL string, ttl time.Duration) (client, error) {
	c, err := openRedis(rawURL)
	return redislockClient{c, redislock.New(c), ttl}, err
}

// lock asks again every 10 ms: often enough that all who want a lock get a share of it, and that a lock which is free
// is not left alone for long. The library itself has no default. Without a deadline it would give up after the TTL.
func (c redislockClient) lock(ctx context.Context, key string) (held, error) {
	wait, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()
	l, err := c.Obtain(wait, key, c.ttl, &redislock.Options{RetryStrategy: redislock.LinearBackoff(10 * time.Millisecond)})
	if err != nil {
		return held{}, err
	}
	return held{unlock: func() error { return l.Release(context.WithoutCancel(ctx)) }}, nil
}

func (c redislockClient) close() error { return c.redis.Close() }

type redsyncClient struct {
	redis *redis.Client
	*redsync.Redsync
	options []redsync.Option
}

// asksForEver: the library's own random delay between tries, without the bound on their number.
func asksForEver(ttl time.Duration) []redsync.Option {
	return []redsync.Option{redsync.WithExpiry(ttl), redsync.WithTries(1 << 30)}
}

func openRedsync(_ context.Context, rawURL string, ttl time.Duration) (client, error) {
	c, err := openRedis(rawURL)
	return redsyncClient{c, redsync.New(goredis.NewPool(c)), asksForEver(ttl)}, err
}

func (c redsyncClient) lock(ctx context.Context, key string) (held, error) {
	m := c.NewMutex(key, c.options...)
	if err := m.LockContext(ctx); err != nil {
		return held{}, err
	}
	return held{unlock: func() error {
		if ok, err := m.UnlockContext(context.WithoutCancel(ctx)); err != nil || !ok {
			return errors.Join(err, errors.New("unlock: not done"))
		}
		return nil
	}}, nil
}

func (c redsyncClient) close() error { return c.redis.Close() }

type rueidislockClient struct{ rueidislock.Locker }

// openRueidislock keeps its waiters quiet: with the library's own KeyMajority and tracking of loops each of 50 asks the server 400 times a
// second, and gets the lock in half the time.
func openRueidislock(_ context.Context, rawURL string, ttl time.Duration) (client, error) {
	server, err := rueidis.ParseURL(rawURL)
	if err != nil {
		return nil, err
	}
	l, err := rueidislock.NewLocker(rueidislock.LockerOption{
		ClientOption:   server,
		KeyMajority:    1,
		KeyValidity:    ttl,
		ExtendInterval: ttl / 2, // the library's own default
		NoLoopTracking: true,
		// After an attempt times out (20 ms by default), the library can wait forever for a free key.
		TryNextAfter: ttl,
	})
	return rueidislockClient{l}, err
}

// lock: unlocking has no error.
func (c rueidislockClient) lock(ctx context.Context, key string) (held, error) {
	_, cancel, err := c.WithContext(ctx, key)
	if err != nil {
		return held{}, err
	}
	return held{unlock: func() error { cancel(); return nil }}, nil
}

func (c rueidislockClient) close() error { c.Close(); return nil }

type redisMonitor struct {
	opts *redis.Options
	info *redis.Client
}

func newRedisMonitor(_ context.Context, rawURL string) (monitor, error) {
	opts, err := redis.ParseURL(rawURL)
	if err != nil {
		return nil, err
	}
	opts.PoolSize, opts.MinIdleConns = 1, 1
	return &redisMonitor{opts, redis.NewClient(opts)}, nil
}

func (m *redisMonitor) close() error { return m.info.Close() }

func (m *redisMonitor) version(ctx context.Context) (string, error) {
	info, err := m.info.Info(ctx, "server").Result()
	_, version, _ := strings.Cut(info, "redis_version:")
	version, _, _ = strings.Cut(version, "\r")
	return version, err
}

func (m *redisMonitor) connections(ctx context.Context) (n int, err error) {
	info, err := m.info.Info(ctx, "clients").Result()
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(info, "connected_clients:")
	_, err = fmt.Sscan(rest, &n)
	return n, err
}

// commands: what scripts call is not counted, and the figures of INFO count it. So this listens to MONITOR, which marks
// those calls.
func (m *redisMonitor) commands(ctx context.Context, span time.Duration) (int64, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", m.opts.Addr)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	lines := bufio.NewScanner(conn)
	lines.Buffer(make([]byte, 1<<20), 1<<20)
	hello := [][]string{{"MONITOR"}}
	if m.opts.Password != "" {
		hello = [][]string{{"AUTH", cmp.Or(m.opts.Username, "default"), m.opts.Password}, {"MONITOR"}}
	}
	for _, words := range hello {
		fmt.Fprintf(conn, "*%d\r\n", len(words))
		for _, word := range words {
			fmt.Fprintf(conn, "$%d\r\n%s\r\n", len(word), word)
		}
		if !lines.Scan() || lines.Text() != "+OK" {
			return 0, fmt.Errorf("%s: unexpected reply %q", words[0], lines.Text())
		}
	}
	var count atomic.Int64
	done := make(chan struct{})
	go func() {
		defer close(done)
		for lines.Scan() { // ends when conn is closed
			if !bytes.Contains(lines.Bytes(), []byte(" lua] ")) {
				count.Add(1)
			}
		}
	}()
	settle(ctx, span)
	n := count.Load()
	err = conn.Close()
	<-done
	return n, err
}
