package redlock

import (
	"errors"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/script"
)

// down stands for the token of a server that has gone down.
const down = 0

// groupWithVotes returns a group in which each server has voted for one holder of "k", with its own token.
func groupWithVotes(t *testing.T, proposed uint64, tokens []uint64) *Group {
	t.Helper()
	members := servertest.RedisServers(t, len(tokens)).Members
	g := newGroup(t, members)
	later := script.Time(time.Now().Add(time.Hour).UnixMicro())
	vote := script.Vote{Request: locker.Request{Key: "k", ID: "A", TTL: time.Hour}, Attempt: script.Time(proposed), ServeBy: later}
	for i, token := range tokens {
		if token == down {
			servertest.Must(t, members[i].Kill(t.Context()))
		} else if r := call(t, g.servers[i], g.Store.Repair(vote, token, later)); r.Token != token {
			t.Fatalf("server %d replied %v with token %d, want %d", i, r.Status, r.Token, token)
		}
	}
	return g
}

func TestBreakDistrustsAFormerToken(t *testing.T) {
	t.Parallel()
	now := uint64(time.Now().UnixMicro())
	own := now + uint64(time.Hour.Microseconds()) // only a token that is ahead of the clocks is counted
	former := own - 1
	for name, c := range map[string]struct {
		proposed uint64
		tokens   []uint64
	}{
		"all up":                {now, []uint64{own, own, former}},
		"one down":              {now, []uint64{own, down, former}},
		"outvoted":              {now, []uint64{own, down, down, former, former}},
		"clocks set back":       {former, []uint64{own, down, former}},
		"and a greater one too": {now, []uint64{own, own, own, own + 1, former}},
	} {
		t.Run(name, func(t *testing.T) {
			g := groupWithVotes(t, c.proposed, c.tokens)
			if err := g.Break(t.Context(), locker.Holding{Key: "k", Token: former}); !errors.Is(err, locker.ErrLost) {
				t.Fatalf("Break with the former holder's token returned %v, want ErrLost", err)
			}
			if held, err := g.Inspect(t.Context(), "k"); err != nil || held.Token != own {
				t.Errorf("Inspect returned token %d and %v, want %d", held.Token, err, own)
			}
			wantBroken(t, g, own)
		})
	}
}

// A rival's failed attempt leaves a greater token on a server whose vote was not needed.
func TestBreakBesideAGreaterToken(t *testing.T) {
	t.Parallel()
	own := uint64(time.Now().UnixMicro())
	for name, tokens := range map[string][]uint64{
		"all up":   {own, own, own + 100},
		"one down": {own, down, own + 100},
		"two down": {own, down, down, own + 100, own + 100},
	} {
		t.Run(name+"/own token", func(t *testing.T) { wantBroken(t, groupWithVotes(t, own, tokens), own) })
		t.Run(name+"/inspected token", func(t *testing.T) {
			g := groupWithVotes(t, own, tokens)
			held, err := g.Inspect(t.Context(), "k")
			servertest.Must(t, err)
			wantBroken(t, g, held.Token)
		})
	}
}

func wantBroken(t *testing.T, g *Group, token uint64) {
	t.Helper()
	servertest.Must(t, g.Break(t.Context(), locker.Holding{Key: "k", Token: token}))
	if held, err := g.Inspect(t.Context(), "k"); err != nil || held.Token != 0 {
		t.Errorf("after Break, Inspect returned token %d and %v", held.Token, err)
	}
}
