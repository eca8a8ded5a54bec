// Package integration tests the Client's features on real servers.
package integration

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	_ "github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/servertest"
	_ "github.com/locker/locker/pgbackend"
	_ "github.com/locker/locker/redisbackend"
)

const (
	ttl     = 4 * time.Second
	timeout = time.Minute // reached only if a test fails
)

// fixture is a private server. Its clients connect through net.
type fixture struct {
	*testing.T
	server *servertest.Server
	net    *conformance.Network
}

func eachServer(t *testing.T, test func(f fixture)) {
	servertest.Long(t)
	t.Parallel()
	for name, start := range map[string]func(*testing.T) *servertest.Server{
		"redis": func(t *testing.T) *servertest.Server {
			return servertest.Redis(t, servertest.RedisOptions{Private: true})
		},
		"etcd": func(t *testing.T) *servertest.Server {
			return servertest.Etcd(t, servertest.EtcdOptions{Private: true})
		},
		"postgres": func(t *testing.T) *servertest.Server {
			return servertest.Postgres(t, servertest.PostgresOptions{Private: true})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(newFixture(t, start(t)))
		})
	}
}

func newFixture(t *testing.T, server *servertest.Server) fixture {
	f := fixture{t, server, conformance.NewNetwork()}
	t.Cleanup(func() { _ = f.net.Close() })
	return f
}

func (f fixture) client(opts ...locker.Option) *locker.Client {
	f.Helper()
	l, err := locker.OpenLocker(f.Context(), f.server.URL, locker.Config{Dial: f.net.DialContext})
	f.want(err, nil)
	c, err := locker.New(l, append(opts, locker.WithTTL(ttl), locker.WithWait(timeout))...)
	f.want(err, nil)
	f.Cleanup(func() { _, _ = c.Close(), l.Close() })
	return c
}

func (f fixture) acquire(c *locker.Client, key string, opts ...locker.Option) *locker.Lock {
	f.Helper()
	l, err := c.Acquire(f.Context(), key, opts...)
	f.want(err, nil)
	return l
}

func (f fixture) want(err, want error) {
	f.Helper()
	if !errors.Is(err, want) {
		f.Fatalf("got error %v, want %v", err, want)
	}
}

func (f fixture) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(f.Context(), d)
	f.Cleanup(cancel)
	return ctx
}

func background(run func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- run() }()
	return result
}

func noWork(context.Context, *locker.Lock) error { return nil }
