package topology

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// Single is a Router for one endpoint.
type Single struct{ *transport.Node }

// Primaries implements [Router].
func (s Single) Primaries(context.Context) ([]*transport.Node, error) {
	return []*transport.Node{s.Node}, nil
}

// Failover implements [Router].
func (s Single) Failover() Failover { return Failover{Automatic: s.Addr == FailoverAddr} }

// FailoverAddr is the address that go-redis reports for a client from NewFailoverClient.
const FailoverAddr = "FailoverClient"

// shared is a Router on the application's client. The application may exhaust that client's pool,
// so urgent calls have reserve connections.
type shared struct {
	Single
	reserve *transport.Node
}

func newShared(client redis.UniversalClient, cfg transport.Config) shared {
	borrowed := transport.Borrow(client, cfg)
	cfg.Redis.PoolSize, cfg.Redis.MaxActiveConns, cfg.Redis.Limiter = 4, 0, nil
	// After a failover go-redis closes only its own connections to the old primary.
	cfg.Redis.ConnMaxLifetime, cfg.Redis.ConnMaxLifetimeJitter = time.Second, 0
	return shared{Single{borrowed}, transport.Dial(cfg)}
}

func (s shared) Do(ctx context.Context, call script.Call) (transport.Result, error) {
	if !call.Urgent {
		return s.Node.Do(ctx, call)
	}
	return s.DoWithReserve(ctx, call, s.reserve)
}

func (s shared) Close() {
	s.reserve.Close()
	s.Node.Close()
}
