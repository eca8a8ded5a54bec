package redlock

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

func newGroup(t *testing.T, members []*servertest.Server) *Group {
	t.Helper()
	var configs []transport.Config
	for _, m := range members {
		configs = append(configs, transport.Config{Redis: redis.Options{Addr: m.Addr}})
	}
	store, err := script.NewStore("", time.Minute)
	servertest.Must(t, err)
	gate := backend.NewGate()
	g, err := New(gate, configs, Options{Store: store, Quarantine: time.Hour, Logger: slog.New(slog.DiscardHandler)})
	servertest.Must(t, err)
	t.Cleanup(func() {
		gate.Close()
		g.Close()
		gate.Wait()
	})
	return g
}

// unreachable returns a server that is down. In a group, it stands for one that is partitioned from the client.
func unreachable(t *testing.T) *servertest.Server {
	t.Helper()
	s := servertest.RedisServers(t, 1).Members[0]
	servertest.Must(t, s.Kill(t.Context()))
	return s
}

// claimWithoutVotes returns a claim of the key "k" on three servers that are not quarantined for it.
func claimWithoutVotes(t *testing.T) *Claim {
	t.Helper()
	g := newGroup(t, servertest.RedisServers(t, 3).Members)
	return &Claim{group: g, vote: script.Vote{Request: locker.Request{Key: "k", ID: "A", TTL: time.Minute}}}
}

// call returns one server's reply. It follows the repairs that have been posted there.
func call(t *testing.T, s *server, c script.Call) *reply {
	t.Helper()
	results := make(chan transport.Result, 1)
	s.Submit(t.Context(), c, func(r transport.Result) { results <- r })
	r := servertest.Receive(t, results)
	servertest.Must(t, r.Err)
	return &reply{Result: r, from: s}
}

func TestRepairEndsNoLaterThanTheVotes(t *testing.T) {
	t.Parallel()
	c := claimWithoutVotes(t)
	s, inspect := c.group.servers[0], c.group.Store.Inspect("k")
	missing := call(t, s, inspect)
	const took = 100 * time.Millisecond // from the start of the renewal to this server's reply
	c.repair(c.vote, 1, time.Now().Add(-took), []*reply{missing})
	var held *reply
	servertest.Eventually(t, "the server has the lease", func() bool {
		held = call(t, s, inspect)
		return held.Status == script.Held
	})
	if ends, latest := held.Now.Add(held.Remaining), missing.Now.Add(c.vote.TTL-took); ends > latest {
		t.Errorf("the copy can outlast the votes by %d µs", ends-latest)
	}
}

func TestRepairNeedsAMajority(t *testing.T) {
	t.Parallel()
	c := claimWithoutVotes(t)
	store := c.group.Store
	for _, s := range c.group.servers {
		call(t, s, store.Repair(c.vote, 1, 0)) // it is late, but loads the script, so that none is overtaken
	}
	if _, err := c.Extend(t.Context(), script.Lease(c.vote.Request, 1, time.Now())); !errors.Is(err, locker.ErrLost) {
		t.Fatalf("Extend returned %v, want ErrLost", err)
	}
	for _, s := range c.group.servers {
		if call(t, s, store.Inspect("k")).Status == script.Held {
			t.Errorf("the lost lease was copied to server %d", s.index)
		}
	}
}

// A broken lock can keep a vote on a server that Break did not reach, and its tombstones can expire
// before its lease would have. One repair would then give it a majority again.
func TestFailedRenewalDoesNotReviveABrokenLock(t *testing.T) {
	t.Parallel()
	members := servertest.RedisServers(t, 3).Members
	request := locker.Request{Key: "k", ID: "A", TTL: time.Minute}
	c := &Claim{group: newGroup(t, members), vote: script.Vote{Request: request}}
	won, err := c.attempt(t.Context())
	servertest.Must(t, errors.Join(err, won.Refusal))
	store := c.group.Store
	for _, s := range c.group.servers {
		servertest.Eventually(t, "every server has voted", func() bool { return call(t, s, store.Inspect("k")).ID == request.ID })
		call(t, s, store.Repair(c.vote, 1, 0)) // it is late, but loads the script, so that none is overtaken
	}

	operator := newGroup(t, []*servertest.Server{members[0], members[1], unreachable(t)})
	held, err := operator.Inspect(t.Context(), "k") // a new group proposes no time, so the votes' tokens can differ
	servertest.Must(t, err)
	wantBroken(t, operator, held.Token)
	first := redis.NewClient(&redis.Options{Addr: members[0].Addr})
	defer first.Close()
	tombstones, err := first.Keys(t.Context(), "*:gone:"+request.ID).Result()
	servertest.Must(t, err)
	servertest.Must(t, first.Del(t.Context(), tombstones...).Err()) // as after script.TombstoneTTL

	// One server renews the vote, one lacks it, and one is down.
	servertest.Must(t, members[1].Kill(t.Context()))
	for range 2 {
		if _, err := c.Extend(t.Context(), won.Lease); err == nil {
			t.Fatal("the broken lock was renewed")
		}
		call(t, c.group.servers[0], store.Inspect("k")) // so that the next renewal overtakes no repair
	}
}
