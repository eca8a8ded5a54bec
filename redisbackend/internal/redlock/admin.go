package redlock

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/script"
)

// inspectWait is how long inspect waits for the other servers once a majority has replied. It is
// long, because a bare majority may show a different token than all servers.
const inspectWait = time.Second

// inspect returns the state of a lock on at least a majority. It stops early if enough, which may
// be nil, returns true.
func (g *Group) inspect(ctx context.Context, key string, enough func([]*reply) bool) (states []*reply, _ error) {
	rd := g.broadcast(ctx, g.Store.Inspect(key))
	rd.wait = inspectWait
	for r := range rd.replies(ctx) {
		states = append(states, r)
		if enough != nil && enough(states) {
			return states, nil
		}
	}
	if len(states) < g.quorum || ctx.Err() != nil {
		return nil, rd.noQuorum(ctx, len(states))
	}
	return states, nil
}

func filter(states []*reply, keep func(*reply) bool) []*reply {
	return slices.DeleteFunc(slices.Clone(states), func(r *reply) bool { return !keep(r) })
}

// mostCommon returns the most frequent value of a field, the greater one in a tie, and its count.
func mostCommon[T cmp.Ordered](states []*reply, field func(*reply) T) (best T, count int) {
	counts := make(map[T]int)
	for _, r := range states {
		value := field(r)
		counts[value]++
		winsTie := counts[value] == count && value > best
		if counts[value] > count || winsTie {
			best = value
			count = counts[value]
		}
	}
	return best, count
}

func (r *reply) holder() string { return r.ID }

func (r *reply) token() uint64 { return r.Token }

// mayBeFormer reports whether a token among one holder's votes may be that of a former holder. A server
// that has missed a grant counts on from an older token, so it can repeat the one that it missed.
func (g *Group) mayBeFormer(token uint64, votes []*reply) bool {
	if own, count := mostCommon(votes, (*reply).token); count >= g.quorum {
		return token < own
	}
	// Some votes are missing. The holder's token is among the rest, so it is at most the greatest. A
	// smaller one is trusted only if it was not counted, but is the time that the holder has proposed.
	fromTheClock := slices.ContainsFunc(votes, func(r *reply) bool {
		proposed, _ := script.SplitLabel(r.Label)
		return token == uint64(proposed) && proposed <= r.Now
	})
	return token < greatestToken(votes) && !fromTheClock
}

func greatestToken(votes []*reply) uint64 {
	return slices.MaxFunc(votes, func(a, b *reply) int { return cmp.Compare(a.Token, b.Token) }).Token
}

// Inspect returns what a majority of the servers report.
func (g *Group) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	states, err := g.inspect(ctx, key, nil)
	if err != nil {
		return locker.Holding{}, err
	}
	slices.SortFunc(states, func(a, b *reply) int { return cmp.Compare(b.Waiters, a.Waiters) })
	h := locker.Holding{Key: key, Waiters: states[g.quorum-1].Waiters}
	id, count := mostCommon(states, (*reply).holder)
	if id == "" || count < g.quorum {
		return h, nil
	}
	votes := filter(states, func(r *reply) bool { return r.ID == id })
	slices.SortFunc(votes, func(a, b *reply) int { return cmp.Compare(b.Remaining, a.Remaining) })
	attempt, label := script.SplitLabel(votes[0].Label)
	h.ID = id
	h.Holder = label
	h.Since = time.UnixMicro(int64(attempt))
	h.Remaining = votes[g.quorum-1].Remaining // until fewer than a majority are left
	h.Token, _ = mostCommon(votes, (*reply).token)
	if g.mayBeFormer(h.Token, votes) {
		h.Token = greatestToken(votes)
	}
	return h, nil
}

// isLost reports whether a request has lost its vote on s, and its majority. The first alone proves
// nothing, because s may never have voted for it.
func (g *Group) isLost(ctx context.Context, s *server, key, id string) (bool, error) {
	if res := s.Do(ctx, g.Store.Inspect(key).At(script.CleanUp))[0]; res.Err != nil || res.ID == id {
		return false, res.Err
	}
	against := 0
	_, err := g.inspect(ctx, key, func(states []*reply) bool {
		against = len(filter(states, func(r *reply) bool { return r.ID != id }))
		inFavor := len(states) - against
		return against >= g.quorum || inFavor >= g.quorum
	})
	return against >= g.quorum, err
}

// Break revokes a grant that has a majority of the votes. It goes by the holder's ID, because a
// minority may have other tokens.
func (g *Group) Break(ctx context.Context, held locker.Holding) error {
	id, count := "", 0
	states, err := g.inspect(ctx, held.Key, func(states []*reply) bool {
		withToken := filter(states, func(r *reply) bool { return r.Token == held.Token })
		id, count = mostCommon(withToken, (*reply).holder)
		return count >= g.quorum
	})
	if err != nil || id == "" {
		return cmp.Or(err, locker.ErrLost)
	}
	votes := filter(states, func(r *reply) bool { return r.ID == id })
	if len(votes) < g.quorum {
		// These votes may be left over from a release, or be the first of a request that goes on to
		// win with a greater token.
		return g.minorityError(states, len(votes))
	}
	if g.mayBeFormer(held.Token, votes) {
		return locker.ErrLost
	}
	rd := g.broadcast(ctx, g.Store.Break(held.Key, id, 0))
	replied, broken := 0, 0
	for r := range rd.replies(ctx) {
		replied++
		if r.Status == script.OK || r.InDoubt {
			broken++
			if broken == g.quorum {
				rd.decided()
			}
		}
	}
	switch {
	case replied < g.quorum:
		return rd.noQuorum(ctx, replied)
	case broken == 0:
		return locker.ErrLost
	}
	return nil
}

// minorityError returns the error of a Break that has found too few votes in states. It is ErrLost
// only if the servers that did not reply cannot complete a majority.
func (g *Group) minorityError(states []*reply, votes int) error {
	var unheard []string
	for _, s := range g.servers {
		if !slices.ContainsFunc(states, func(r *reply) bool { return r.from == s }) {
			unheard = append(unheard, s.Addr)
		}
	}
	if votes+len(unheard) < g.quorum {
		return locker.ErrLost
	}
	return backend.Unavailable(fmt.Errorf(
		"cannot tell whether the token holds the lock: found %d of the %d votes needed, and got no reply from %s; "+
			"try again when more servers reply, or stop the holder and let the lock expire",
		votes, g.quorum, strings.Join(unheard, ", ")))
}

// Forget shortens the retention of an unused lock.
func (g *Group) Forget(ctx context.Context, key string) error {
	h, err := g.Inspect(ctx, key)
	if err != nil {
		return err
	}
	if h.Token != 0 || h.Waiters > 0 {
		return &locker.HeldError{Key: key}
	}
	rd := g.broadcast(ctx, g.Store.Forget(key))
	if replied := len(slices.Collect(rd.replies(ctx))); replied < g.quorum {
		return rd.noQuorum(ctx, replied)
	}
	return nil
}
