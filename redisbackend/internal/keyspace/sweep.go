package keyspace

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/redisbackend/internal/review"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

const (
	// An abandoned lock only takes up memory. But sweepInterval also bounds how long held locks can be
	// evicted after a server is switched to a volatile-* policy; docs/internals/redis.md states that limit.
	sweepInterval = time.Minute
	// A sweep goes on while each page has this many abandoned locks, as Redis's own expiry does.
	// That bounds their share of the keys without regular scans of the whole database.
	sweepThreshold = pageSize / 100
)

// Sweeper restores the expiry of pinned locks that were never released, and deletes their
// sets of readers. Exclusion does not depend on it: a lease ends at the time stored in its key.
type Sweeper struct {
	Store     *script.Store
	Primaries func(context.Context) ([]*transport.Node, error)
	Marked    bool              // each server has a marker, which never expires
	cursors   map[string]uint64 // by address
}

// Run sweeps until ctx ends, and begins at once if now is true. It also turns pinning on if a
// server's policy changes to need it.
func (s *Sweeper) Run(ctx context.Context, now bool) {
	if now {
		s.step(ctx)
	}
	for pace.Sleep(ctx, sweepInterval) {
		s.step(ctx)
	}
}

// step ignores errors, because the next step tries again.
func (s *Sweeper) step(ctx context.Context) {
	nodes, _ := s.Primaries(ctx)
	cursors := make(map[string]uint64)
	for _, n := range nodes {
		info, err := transport.Query(ctx, n, func(ctx context.Context, client redis.UniversalClient) (string, error) {
			return client.Info(ctx).Result()
		})
		if err == nil && review.NeedsPinning(transport.Info(info)) {
			s.Store.Pin()
		}
		unreachable := err != nil && !transport.IsReply(err) // a server that refuses INFO is swept
		if unreachable || !review.MayHavePinned(transport.Info(info), s.Marked) {
			continue
		}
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

func (s *Sweeper) sweep(ctx context.Context, n *transport.Node, cursor uint64) (next uint64) {
	for {
		page, err := Scan(ctx, n, s.Store, cursor)
		if err != nil {
			return 0
		}
		reclaimed := 0
		calls := s.reclaims(ctx, n, page.Names)
		for _, name := range page.Shared {
			calls = append(calls, s.Store.ReclaimReaders(name))
		}
		for _, res := range n.Do(ctx, calls...) {
			if res.Status == script.OK {
				reclaimed++
			}
		}
		cursor = page.Next
		if reclaimed < sweepThreshold {
			return cursor
		}
	}
}

// reclaims reads the named locks, and returns a call for each that is abandoned.
func (s *Sweeper) reclaims(ctx context.Context, n *transport.Node, names []string) []script.Call {
	if len(names) == 0 {
		return nil
	}
	calls, _ := transport.Query(ctx, n, func(ctx context.Context, client redis.UniversalClient) (calls []script.Call, _ error) {
		pipe := client.Pipeline()
		now, states := pipe.Time(ctx), make([]*redis.StringCmd, len(names))
		for i, name := range names {
			states[i] = pipe.Get(ctx, s.Store.StateKey(name))
		}
		_, _ = pipe.Exec(ctx) // a key that is gone or holds something else has no state
		for i, name := range names {
			if script.IsAbandoned(states[i].Val(), script.Time(now.Val().UnixMicro())) {
				calls = append(calls, s.Store.Reclaim(name))
			}
		}
		return calls, now.Err()
	})
	return calls
}
