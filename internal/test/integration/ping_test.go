package integration

import (
	"errors"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func TestPingFailsIfWritesAreRefused(t *testing.T) {
	f := newFixture(t, servertest.Redis(t, servertest.RedisOptions{Private: true}))
	admin := redis.NewClient(&redis.Options{Addr: f.server.Addr})
	defer admin.Close()
	c := f.client()
	for setting, want := range map[string]string{"maxmemory": "OOM", "min-replicas-to-write": "NOREPLICAS"} {
		f.want(admin.ConfigSet(t.Context(), setting, "1").Err(), nil)
		if err := c.Ping(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Ping with %s 1 = %v, want %s", setting, err, want)
		}
		f.want(admin.ConfigSet(t.Context(), setting, "0").Err(), nil)
		f.want(c.Ping(t.Context()), nil)
	}
}

func TestBadCredentialsAreNotRetried(t *testing.T) {
	servertest.Long(t)
	for _, url := range []string{
		"redis://:wrong@" + servertest.Redis(t, servertest.RedisOptions{Private: true, Password: "right"}).Addr,
		"postgres://nobody@" + servertest.Postgres(t, servertest.PostgresOptions{Private: true}).Addr + "/postgres",
	} {
		_, err := locker.Open(t.Context(), url, locker.WithConnectWait(timeout))
		if err == nil || errors.Is(err, locker.ErrUnavailable) {
			t.Errorf("Open(%s) = %v, want a permanent error", url, err)
		}
	}
}
