package compat

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/test/compat/sample"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend"
)

// A row is a Redis command.
func TestRedisSamples(t *testing.T) {
	sample.Run(t, "redis", func(t *testing.T, s sample.Sample) sample.Store {
		ctx := t.Context()
		server := servertest.Redis(t, servertest.RedisOptions{Private: true})
		client := redis.NewClient(&redis.Options{Addr: server.Addr})
		t.Cleanup(func() { _ = client.Close() })
		for _, row := range s.Rows(t) {
			switch command, key := row[0], row[1]; command {
			case "SET":
				must(t, client.Set(ctx, key, row[2], 0).Err())
			case "HSET":
				must(t, client.HSet(ctx, key, row[2:]).Err())
			case "PEXPIRE":
				must(t, client.Do(ctx, command, key, row[2]).Err())
			default:
				t.Fatalf("unknown command %q", command)
			}
		}
		if s.HasTicket() { // the second field of the state is the end of the lease
			const key = "locker:{report}"
			state, err := client.Get(ctx, key).Result()
			must(t, err)
			end := strconv.FormatInt(time.Now().Add(sample.TicketTTL).UnixMicro(), 10)
			must(t, client.SetRange(ctx, key, int64(strings.Index(state, " ")+1), end).Err())
		}
		return sample.Store{URL: servertest.SkipRecovery(server.URL), Guard: checkValue(redisbackend.NewGuard(client).Read)}
	})
}
