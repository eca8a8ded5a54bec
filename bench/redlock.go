package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/go-redsync/redsync/v4"
	redsyncredis "github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/test/servertest"
)

// redlockSystem is five independent servers.
var redlockSystem = system{
	name: "redlock",
	start: func(ctx context.Context) (string, func() error, error) {
		group, err := servertest.StartRedisGroup(ctx, 5, "--appendonly", "no")
		if err != nil {
			return "", nil, err
		}
		for _, m := range group.Members {
			if err := inUse(ctx, m.Addr); err != nil {
				return "", nil, errors.Join(err, group.Stop())
			}
		}
		return group.URL, group.Stop, nil
	},
	watch: func(ctx context.Context, rawURL string) (monitor, error) {
		return newRedisMonitor(ctx, "redis://"+redlockHosts(rawURL)[0])
	},
	reference: "redsync",
	targets:   budget(0.8),
	peers: []peer{
		{name: ours, open: openLocker},
		{name: "redsync", module: "github.com/go-redsync/redsync/v4", open: openRedsyncOnAll(false), mute: true},
		{name: "redsync-failfast", module: "github.com/go-redsync/redsync/v4", open: openRedsyncOnAll(true), mute: true},
		{name: tickerName, open: openRedlockTicker},
	},
}

// inUse makes a new server believe that it has been in use for long: our Redlock would keep it out of votes at first.
func inUse(ctx context.Context, addr string) error {
	c := redis.NewClient(&redis.Options{Addr: addr})
	defer c.Close()
	info, err := c.Info(ctx, "server").Result()
	if err != nil {
		return err
	}
	_, run, _ := strings.Cut(info, "run_id:")
	run, _, _ = strings.Cut(run, "\r")
	return c.Set(ctx, "locker:memory", fmt.Sprint(run, " ", time.Now().Add(-time.Hour).UnixMicro()), 0).Err()
}

// redlockHosts are the hosts of a URL, which the standard library takes for one.
func redlockHosts(rawURL string) []string {
	hosts, _, _ := strings.Cut(strings.TrimPrefix(rawURL, "redlock://"), "?")
	return strings.Split(hosts, ",")
}

type redsyncOnAll struct {
	redsyncClient
	closeAll []*redis.Client
}

// openRedsyncOnAll makes clients that obey the deadlines which redsync sets for each server. With failFast they wait for no server
// whose answer can change nothing, which is an option of the library.
func openRedsyncOnAll(failFast bool) func(context.Context, string, time.Duration) (client, error) {
	return func(_ context.Context, rawURL string, ttl time.Duration) (client, error) {
		var all redsyncOnAll
		var pools []redsyncredis.Pool
		for _, host := range redlockHosts(rawURL) {
			c, err := openRedis("redis://" + host)
			if err != nil {
				return nil, errors.Join(err, all.close())
			}
			c.Options().ContextTimeoutEnabled = true
			all.closeAll = append(all.closeAll, c)
			pools = append(pools, goredis.NewPool(c))
		}
		all.redsyncClient = redsyncClient{nil, redsync.New(pools...), append(asksForEver(ttl), redsync.WithFailFast(failFast))}
		return all, nil
	}
}

func (c redsyncOnAll) close() error {
	var errs []error
	for _, one := range c.closeAll {
		errs = append(errs, one.Close())
	}
	return errors.Join(errs...)
}
