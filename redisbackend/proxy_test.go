package redisbackend_test

import (
	"context"
	"fmt"
	"hash/crc32"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
)

// proxied returns a client whose commands go to route instead of a server.
func proxied(route func(context.Context, redis.Cmder) error) *redis.Client {
	client := redis.NewClient(&redis.Options{Addr: "proxy"})
	client.AddHook(hook(func(ctx context.Context, cmds []redis.Cmder, _ func() error) (first error) {
		for _, cmd := range cmds {
			if err := route(ctx, cmd); first == nil {
				first = err
			}
		}
		return first
	}))
	return client
}

// hashTags returns the hash tags of a script's keys.
func hashTags(cmd redis.Cmder) (tags []string) {
	if args := cmd.Args(); strings.HasPrefix(cmd.Name(), "eval") {
		for _, key := range args[3 : 3+args[2].(int)] {
			_, tag, _ := strings.Cut(key.(string), "{")
			tag, _, _ = strings.Cut(tag, "}")
			tags = append(tags, tag)
		}
	}
	return tags
}

// renewMany acquires locks, calls between, and renews them in one batch.
func renewMany(t *testing.T, client *redis.Client, between func()) {
	t.Helper()
	b := onClient(t, client)
	var leases []locker.Lease
	for i := range 20 {
		leases = append(leases, acquire(t, b, try(fmt.Sprint(i))))
	}
	between()
	for _, result := range b.ExtendBatch(t.Context(), leases) {
		if result.Err != nil {
			t.Error(result.Err)
		}
	}
}

// A proxy that routes a script by its first key must not get scripts for several locks.
func TestShardingProxy(t *testing.T) {
	t.Parallel()
	shards := []*redis.Client{direct(t, start(t)), direct(t, start(t))}
	renewMany(t, proxied(func(ctx context.Context, cmd redis.Cmder) error {
		shard := uint32(0)
		if tags := hashTags(cmd); len(tags) > 0 {
			shard = crc32.ChecksumIEEE([]byte(tags[0])) % 2
		}
		return shards[shard].Process(ctx, cmd)
	}), func() {})
}

// A hosted database may be split into shards while locks are held.
func TestServerStartsToRefuseCrossSlotScripts(t *testing.T) {
	t.Parallel()
	server := direct(t, start(t))
	var sharded atomic.Bool
	renewMany(t, proxied(func(ctx context.Context, cmd redis.Cmder) error {
		if tags := hashTags(cmd); sharded.Load() && len(tags) > 0 && tags[0] != tags[len(tags)-1] {
			cmd.SetErr(redis.ErrCrossSlot)
			return cmd.Err()
		}
		return server.Process(ctx, cmd)
	}), func() { sharded.Store(true) })
}
