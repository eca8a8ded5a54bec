package redistest

import (
	"context"
	"errors"
	"net"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/test/servertest"
)

func init() { servertest.RegisterRedisDriver(send) } //nolint:gochecknoinits // like a driver of database/sql

// send is a [servertest.RedisDriver].
func send(ctx context.Context, conn net.Conn, password string, commands ...[]string) (reply any, err error) {
	const keepDeadline = -2 // go-redis then leaves the connection's deadline alone
	client := redis.NewClient(&redis.Options{
		Dialer:          func(context.Context, string, string) (net.Conn, error) { return conn, nil },
		Password:        password,
		Protocol:        2, // replies are lists, and never maps
		DisableIdentity: true,
		MaxRetries:      -1,
		PoolSize:        1,
		ReadTimeout:     keepDeadline,
		WriteTimeout:    keepDeadline,
	})
	defer client.Close()
	for _, command := range commands {
		args := make([]any, len(command))
		for i, word := range command {
			args[i] = word
		}
		reply, err = client.Do(ctx, args...).Result()
		if err != nil && !errors.Is(err, redis.Nil) {
			return nil, err
		}
	}
	return reply, nil
}
