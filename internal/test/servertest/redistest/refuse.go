package redistest

import (
	"context"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/test/servertest"
)

// writeRefusal returns the hooks RefuseWrites and AcceptWrites. The first makes the servers demand
// more replicas than they have.
func writeRefusal(tb testing.TB, servers ...*servertest.Server) (refuse, accept func(context.Context) error) {
	const setting = "min-replicas-to-write"
	usual := make(map[*redis.Client]string)
	for _, server := range servers {
		usual[Direct(tb, server)] = "0"
	}
	refuse = func(ctx context.Context) error {
		for admin := range usual {
			values, err := admin.ConfigGet(ctx, setting).Result()
			if err != nil {
				return err
			}
			usual[admin] = values[setting]
			if err := admin.ConfigSet(ctx, setting, "100").Err(); err != nil {
				return err
			}
		}
		return nil
	}
	accept = func(ctx context.Context) error {
		for admin, value := range usual {
			if err := admin.ConfigSet(ctx, setting, value).Err(); err != nil {
				return err
			}
		}
		return nil
	}
	return refuse, accept
}
