package topology

import (
	"context"
	"errors"
	"slices"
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

// reserveDelay is the longest that an urgent call depends on the application's client alone.
const reserveDelay = 250 * time.Millisecond

// shared is a Router on the application's client. The application may exhaust that client's pool,
// so an urgent call without a prompt reply is also sent on a reserve connection.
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
	delay := reserveDelay
	if deadline, ok := ctx.Deadline(); ok {
		delay = min(delay, time.Until(deadline)/2)
	}
	waiting, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()
	results, errs := transport.Survey[transport.Result]{
		Enough: func([]transport.Result) bool { return true },
		Ask: func(ctx context.Context, n *transport.Node) (transport.Result, error) {
			if n == s.reserve && !transport.Sleep(waiting, delay) {
				return transport.Result{}, errUnused
			}
			res, err := n.Do(ctx, call)
			if !errors.Is(err, redis.ErrPoolTimeout) && !errors.Is(err, redis.ErrPoolExhausted) {
				stopWaiting()
			}
			return res, err
		},
	}.Run(ctx, []*transport.Node{s.Node, s.reserve})
	if len(results) > 0 {
		return results[0], nil
	}
	return transport.Result{}, slices.DeleteFunc(errs, func(err error) bool { return errors.Is(err, errUnused) })[0]
}

var errUnused = errors.New("reserve connection not used")

func (s shared) Close() {
	s.reserve.Close()
	s.Node.Close()
}
