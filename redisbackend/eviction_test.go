package redisbackend_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// finding returns the review's finding on a topic.
func finding(t *testing.T, l locker.Locker, topic string) locker.Finding {
	t.Helper()
	findings, err := l.(locker.Reviewer).Review(t.Context())
	i := slices.IndexFunc(findings, func(f locker.Finding) bool { return f.Topic == topic })
	if i < 0 {
		t.Fatalf("Review = %v, %v; want a finding on %s", findings, err, topic)
	}
	return findings[i]
}

func TestHeldLocksAreNotEvicted(t *testing.T) {
	t.Parallel()
	group := servertest.RedisServers(t, 3, "--maxmemory-policy", "volatile-lru")
	for key, l := range map[string]locker.Locker{"one": open(t, group.Members[0].URL), "redlock": redlock(t, group, "")} {
		lease := acquire(t, l, try(key))
		for range 2 { // after the grant, and after a renewal
			for _, server := range group.Members {
				admin := direct(t, server)
				admin.Set(t.Context(), "cache", "value", time.Hour)
				admin.ConfigSet(t.Context(), "maxmemory", "1")
				eventually(t, "every key with an expiry is evicted", func() bool {
					return !strings.Contains(strings.ReplaceAll(admin.Info(t.Context(), "keyspace").Val(), "expires=0", ""), "expires=")
				})
				admin.ConfigSet(t.Context(), "maxmemory", "0")
			}
			if _, err := l.Extend(t.Context(), lease); err != nil {
				t.Fatalf("%s: Extend after the eviction: %v", key, err)
			}
		}
		release(t, l, lease)
		admin := direct(t, group.Members[0])
		eventually(t, "the released lock has an expiry", func() bool {
			return admin.TTL(t.Context(), "locker:{"+key+"}").Val() > 0
		})
	}
}

// The sweep also works after a change of policy, and runs no script for the other locks.
func TestAbandonedLocksAreReclaimed(t *testing.T) {
	t.Parallel()
	for _, policy := range []string{"volatile-lru", "noeviction"} {
		t.Run(policy, func(t *testing.T) { testReclaim(t, policy) })
	}
}

func testReclaim(t *testing.T, policy string) {
	server := start(t, "--maxmemory-policy", "volatile-lru")
	crashed, admin := open(t, server.URL), direct(t, server)
	for i := range 20 {
		acquire(t, crashed, lasting(try(fmt.Sprint(i)), locker.MinTTL))
	}
	acquire(t, crashed, try("held"))
	for i := range 100 { // released locks
		admin.Set(t.Context(), fmt.Sprint("locker:{free", i, "}"), fmt.Sprintf("%016d %016d %016d %010d 0000 - - ", 1, 0, 0, 0), time.Hour)
	}
	time.Sleep(2 * locker.MinTTL)
	do(t, server, "config", "set", "maxmemory-policy", policy)
	client := direct(t, server)
	var scripted atomic.Bool
	client.AddHook(hook(func(_ context.Context, cmds []redis.Cmder, next func() error) error {
		for _, cmd := range cmds {
			if text := cmd.String(); strings.HasPrefix(text, "eval") && (strings.Contains(text, "{free") || strings.Contains(text, "{held}")) {
				scripted.Store(true)
			}
		}
		return next()
	}))
	onClient(t, client)
	eventually(t, "the abandoned locks have an expiry", func() bool {
		return strings.Contains(admin.Info(t.Context(), "keyspace").Val(), "keys=121,expires=120")
	})
	if ttl := admin.TTL(t.Context(), "locker:{held}").Val(); ttl != -1 {
		t.Errorf("the held lock expires in %v", ttl)
	}
	if scripted.Load() {
		t.Error("the sweep ran a script for a lock that was not abandoned")
	}
}

func TestEvictionIsReported(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]locker.Severity{
		"--maxmemory 1gb --maxmemory-policy noeviction":   locker.SeverityOK,
		"--maxmemory 1gb --maxmemory-policy volatile-ttl": locker.SeverityOK,
		"--maxmemory-policy allkeys-lru":                  locker.SeverityWarning,
		"--rename-command INFO hidden":                    locker.SeverityWarning,
	} {
		var log bytes.Buffer
		l := openConfig(t, start(t, strings.Fields(args)...).URL, locker.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		if got := finding(t, l, "eviction"); got.Severity != want || !strings.Contains(got.Message, "maxmemory-policy") {
			t.Errorf("%s: finding %v, want severity %v", args, got, want)
		}
		early, risky := l.Capabilities().EarlyFree, want != locker.SeverityOK
		if strings.Contains(early.String(), "eviction") != risky || strings.Contains(log.String(), "maxmemory-policy") != risky {
			t.Errorf("%s: EarlyFree is %v, and the log is %q", args, early, &log)
		}
	}
}

func TestEvictingServerIsRefused(t *testing.T) {
	t.Parallel()
	group := servertest.RedisServers(t, 3, "--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru")
	for _, rawURL := range []string{group.Members[0].URL, group.URL} {
		refuses(t, rawURL, "allkeys-lru", "noeviction", "allow_eviction=true")
		var log bytes.Buffer
		cfg := locker.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}
		l, err := locker.OpenLocker(t.Context(), servertest.SkipRecovery(rawURL+"?allow_eviction=true"), cfg)
		servertest.Must(t, err)
		got, early := finding(t, l, "eviction"), l.Capabilities().EarlyFree
		servertest.Must(t, l.Close())
		if got.Severity != locker.SeverityUnsafe || early&locker.EarlyFreeEviction == 0 || log.Len() > 0 {
			t.Errorf("the finding is %v, EarlyFree is %v, and the log is %q", got, early, &log)
		}
	}
}

func TestRetention(t *testing.T) {
	t.Parallel()
	server := start(t)
	for params, want := range map[string]time.Duration{"": 15 * time.Minute, "?retention=48h": 48 * time.Hour} {
		l := open(t, server.URL+params)
		release(t, l, acquire(t, l, lasting(try("k"), time.Hour)))
		if got := direct(t, server).TTL(t.Context(), "locker:{k}").Val(); got > want || got < want-time.Minute {
			t.Errorf("%q: the state is kept for %v, want %v", params, got, want)
		}
	}
}
