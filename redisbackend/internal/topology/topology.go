// Package topology finds the primary that serves a lock: a single server, the primary that
// Sentinels name, or the owner of a hash slot.
package topology

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/redisbackend/internal/notify"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// Router sends each call to the primary that has its key.
type Router interface {
	notify.Source
	// Do makes the calls and returns their results. It follows redirects and failovers, but does not
	// wait for the end of an outage.
	Do(ctx context.Context, calls ...script.Call) []transport.Result
	// Owner returns the address of the primary that has a key, as far as it is known.
	Owner(key string) string
	// MarkerSuffix returns the argument of [script.Store.Marker] for the primary at addr.
	MarkerSuffix(addr string) string
	// Primaries returns the servers that together have all keys.
	Primaries(ctx context.Context) ([]*transport.Node, error)
	// Failover describes what happens when a primary fails.
	Failover() Failover
	Close()
}

// Failover describes a topology at the time it was opened.
type Failover struct {
	Automatic  bool // a replica is known to take over
	Candidates int  // the most replicas that a primary has, up or down; 0 if unknown
}

const (
	// minRefresh is the least time between two reloads of a topology, however many calls fail.
	minRefresh = 100 * time.Millisecond
	// maxRefresh is the most. It bounds how long a change that fails no call goes unnoticed.
	maxRefresh = 10 * time.Second
)

// refresher reloads a topology in the background, periodically and on request.
type refresher chan struct{}

func (r refresher) request() {
	select {
	case r <- struct{}{}:
	default:
	}
}

func (r refresher) start(gate *backend.Gate, reload func(context.Context) error) {
	gate.Go(func(ctx context.Context) {
		ticker := time.NewTicker(maxRefresh)
		defer ticker.Stop()
		for pace.Sleep(ctx, minRefresh) {
			select {
			case <-r:
			case <-ticker.C:
			case <-ctx.Done():
				return
			}
			_ = reload(ctx) // the known topology stays in use, and calls report their own errors
		}
	})
}

// check requests a reload if a result suggests that n has failed.
func (r refresher) check(n *transport.Node, res transport.Result) {
	if res.Err == nil || transport.IsFull(res.Err) {
		return
	}
	if errors.Is(res.Err, locker.ErrUnavailable) || n.Hung() {
		r.request()
	}
}

func dialAll(cfg transport.Config, addrs []string) []*transport.Node {
	nodes := make([]*transport.Node, len(addrs))
	for i, addr := range addrs {
		nodes[i] = transport.Dial(cfg.At(addr))
	}
	return nodes
}
