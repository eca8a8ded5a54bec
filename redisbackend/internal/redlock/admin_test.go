package redlock

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/script"
)

// These stand for the token of a server that shows no vote.
const (
	down = 0 // it has gone down
	free = 1 // it has not voted
)

// groupWithVotes returns a group whose servers have voted for one request for "k", each with its own token.
func groupWithVotes(t *testing.T, proposed uint64, tokens []uint64) *Group {
	t.Helper()
	members := servertest.RedisServers(t, len(tokens)).Members
	g := newGroup(t, members)
	later := script.Time(time.Now().Add(time.Hour).UnixMicro())
	vote := script.Vote{Request: locker.Request{Key: "k", ID: "A", TTL: time.Hour}, Attempt: script.Time(proposed), ServeBy: later}
	for i, token := range tokens {
		if token == free {
			continue
		}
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

// A minority's votes may be left over from a release, or be the first of a request that goes on to
// win with a greater token.
func TestBreakNeedsAMajority(t *testing.T) {
	t.Parallel()
	token := uint64(time.Now().UnixMicro())
	for name, c := range map[string]struct {
		tokens []uint64
		want   error
	}{
		"one of three":           {[]uint64{token, free, free}, locker.ErrLost},
		"one of three, one down": {[]uint64{token, free, down}, locker.ErrUnavailable},
		"one of five, one down":  {[]uint64{token, free, free, free, down}, locker.ErrLost},
		"two of five, one down":  {[]uint64{token, token + 1, free, free, down}, locker.ErrUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			g := groupWithVotes(t, token-1, c.tokens)
			err := g.Break(t.Context(), locker.Holding{Key: "k", Token: token})
			if !errors.Is(err, c.want) {
				t.Errorf("Break with a minority's token returned %v, want %v", err, c.want)
			}
			if call(t, g.servers[0], g.Store.Inspect("k")).Status != script.Held {
				t.Error("Break has removed a minority's vote")
			}
		})
	}
}

// The holder's majority includes a server that the operator cannot reach at first.
func TestBreakNamesTheServersThatItNeeds(t *testing.T) {
	t.Parallel()
	token := uint64(time.Now().UnixMicro())
	holder := groupWithVotes(t, token, []uint64{token, free, token})
	away := unreachable(t)
	operator := newGroup(t, []*servertest.Server{{Addr: holder.servers[0].Addr}, {Addr: holder.servers[1].Addr}, away})

	err := operator.Break(t.Context(), locker.Holding{Key: "k", Token: token})
	if err == nil || errors.Is(err, locker.ErrLost) || !strings.Contains(err.Error(), "no reply from "+away.Addr+";") {
		t.Errorf("Break returned %v, want an error that names only %s, and is not ErrLost", err, away.Addr)
	}
	wantBroken(t, holder, token)
}
