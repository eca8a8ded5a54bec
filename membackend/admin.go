package membackend

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// Inspect implements [locker.Inspector].
func (b *Backend) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	if err := b.ready(ctx); err != nil {
		return locker.Holding{}, failed("inspect", key, err)
	}
	b.store.mu.Lock()
	defer b.store.mu.Unlock()
	return b.store.holding(key), nil
}

// InspectsFor lets a Client trust Inspect; see [locker.Inspector].
func (b *Backend) InspectsFor(i locker.Inspector) bool { return i == locker.Inspector(b) }

// List implements [locker.Lister].
func (b *Backend) List(ctx context.Context) iter.Seq2[locker.Holding, error] {
	return func(yield func(locker.Holding, error) bool) {
		if err := b.ready(ctx); err != nil {
			yield(locker.Holding{}, failed("list", "", err))
			return
		}
		for _, h := range b.store.Holdings() {
			if !yield(h, nil) {
				return
			}
		}
	}
}

// Break implements [locker.Breaker].
func (b *Backend) Break(ctx context.Context, held locker.Holding) error {
	if err := cmp.Or(b.ready(ctx), backend.CheckBreak(held)); err != nil {
		return failed("break", held.Key, err)
	}
	if held.Token == 0 || !b.store.evict(held.Key, held.Token) {
		return failed("break", held.Key, locker.ErrLost)
	}
	return nil
}

// Holdings returns the held locks, sorted by key.
func (s *Store) Holdings() []locker.Holding {
	s.mu.Lock()
	defer s.mu.Unlock()
	holdings := make([]locker.Holding, 0, len(s.keys))
	for name := range s.keys {
		if h := s.holding(name); h.Token != 0 {
			holdings = append(holdings, h)
		}
	}
	slices.SortFunc(holdings, func(a, b locker.Holding) int { return cmp.Compare(a.Key, b.Key) })
	return holdings
}

func (s *Store) holding(name string) locker.Holding {
	k := s.live(name)
	if k == nil {
		return locker.Holding{Key: name}
	}
	g := k.holders[0]
	h := locker.Holding{
		Key: name, ID: g.lease.ID, Holder: g.lease.Holder, Token: g.lease.Token,
		Since: g.since, Remaining: time.Until(g.until), Waiters: len(k.waiting),
	}
	if g.shared {
		h.Readers = len(k.holders)
	}
	return h
}

// evict revokes a key's grants, notifies their holders, and reports whether there were any. If
// token is not zero, it revokes only the grant with that token.
func (s *Store) evict(name string, token uint64) bool {
	var ended []*grant
	s.mu.Lock()
	if k := s.live(name); k != nil {
		ended = s.free(name, k, func(g *grant) bool { return token == 0 || g.lease.Token == token })
	}
	s.mu.Unlock()
	for _, g := range ended {
		if g.lost != nil {
			g.lost(locker.ReasonTaken)
		}
	}
	return len(ended) > 0
}
