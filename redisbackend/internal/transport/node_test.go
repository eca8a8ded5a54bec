package transport

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/script"
)

type failOnLog struct{ t *testing.T }

func (l failOnLog) Printf(_ context.Context, format string, args ...any) {
	l.t.Errorf("go-redis logged: "+format, args...)
}

func TestRestartIsQuiet(t *testing.T) {
	redis.SetLogger(failOnLog{t})
	server := servertest.Redis(t, servertest.RedisOptions{Private: true})
	store, err := script.NewStore("", time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	n := Dial(Config{Redis: redis.Options{Addr: server.Addr, PoolSize: 2}})
	defer n.Close()
	for _, step := range []struct {
		fault func(context.Context) error
		want  error
	}{{server.Kill, locker.ErrUnavailable}, {server.Start, nil}, {server.Crash, nil}} {
		if err := step.fault(t.Context()); err != nil {
			t.Fatal(err)
		}
		for range 5 {
			// Nothing is written to a connection that the server has closed.
			if res := n.Do(t.Context(), store.Inspect("k"))[0]; !errors.Is(res.Err, step.want) || res.InDoubt {
				t.Errorf("got %+v, want %v", res, step.want)
			}
		}
	}
}
