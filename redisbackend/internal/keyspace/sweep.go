package keyspace

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/redisbackend/internal/review"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

const (
	sweepInterval = time.Minute
	// A sweep goes on while each page has this many abandoned locks, as Redis's own expiry does.
	// That bounds their share of the keys without regular scans of the whole database.
	sweepThreshold = pageSize / 100
)

// Sweeper restores the expiry of pinned locks that were never released. Exclusion does not depend
// on it: a lease ends at the time stored in its key.
type Sweeper struct {
	Store     *script.Store
	Primaries func(context.Context) ([]*transport.Node, error)
	cursors   map[string]uint64 // by address
}

// Run sweeps until ctx ends. It also turns pinning on if a server's policy changes to need it.
func (s *Sweeper) Run(ctx context.Context) {
	if s.Store.Pinned() {
		s.step(ctx)
	}
	for transport.Sleep(ctx, sweepInterval) {
		s.step(ctx)
	}
}

// step ignores errors, because the next step tries again.
func (s *Sweeper) step(ctx context.Context) {
	nodes, _ := s.Primaries(ctx)
	cursors := make(map[string]uint64)
	for _, n := range nodes {
		if !s.Store.Pinned() && !needsPinning(ctx, n) {
			continue
		}
		s.Store.Pin()
		cursor, ok := s.cursors[n.Addr]
		if !ok {
			// Short-lived processes must not all sweep the same page. Redis accepts any cursor,
			// and a server that does not is swept from the start.
			cursor = s.sweep(ctx, n, uint64(rand.Uint32()))
		}
		cursors[n.Addr] = s.sweep(ctx, n, cursor)
	}
	s.cursors = cursors
}

func needsPinning(ctx context.Context, n *transport.Node) bool {
	info, err := transport.Query(ctx, n, func(ctx context.Context, client redis.UniversalClient) (string, error) {
		return client.Info(ctx, "memory").Result()
	})
	return err == nil && review.NeedsPinning(transport.Info(info))
}

func (s *Sweeper) sweep(ctx context.Context, n *transport.Node, cursor uint64) (next uint64) {
	for {
		page, err := Scan(ctx, n, s.Store, cursor)
		if err != nil {
			return 0
		}
		var reclaimed atomic.Int32
		transport.Each(page.Names, func(_ int, name string) {
			if res, err := n.Do(ctx, s.Store.Reclaim(name)); err == nil && res.Status == script.OK {
				reclaimed.Add(1)
			}
		})
		if cursor = page.Next; reclaimed.Load() < sweepThreshold {
			return cursor
		}
	}
}
