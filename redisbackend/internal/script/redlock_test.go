package script_test

import (
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/script"
)

func TestServerWithoutDataAbstains(t *testing.T) {
	t.Parallel()
	f, v := newFixture(t), vote("A")
	v.Quarantine = time.Hour
	servertest.Must(t, f.client.FlushAll(t.Context()).Err())
	f.expect(script.Unmarked, f.Vote(v))
	f.expect(script.Skipped, f.Repair(v, 1, in(time.Minute)))
	f.expect(script.OK, f.Mark(true))
	f.expect(script.Quarantined, f.Vote(v))
	f.expect(script.Skipped, f.Repair(v, 1, in(time.Minute)))
}

func TestVoteExceedsTheEndOfTheQuarantine(t *testing.T) {
	t.Parallel()
	f, v := newFixture(t), vote("A")
	v.Attempt = 1
	v.Quarantine = time.Minute
	ended := in(-time.Second)
	f.setIntactSince(ended.Add(-v.Quarantine))
	if token := f.expect(script.OK, f.Vote(v)).Token; token <= uint64(ended) {
		t.Errorf("token %d, but the quarantine ended at %d", token, ended)
	}
}

func TestLateVoteRequestIsRefused(t *testing.T) {
	t.Parallel()
	f, earlier := newFixture(t), vote("A")
	later := earlier
	later.Attempt++
	overdue := earlier
	overdue.ServeBy = in(-time.Second)
	f.expect(script.Late, f.Vote(overdue))
	f.expect(script.OK, f.Vote(later))
	f.expect(script.Finished, f.Vote(earlier))
}

func TestRaiseNeedsTheVote(t *testing.T) {
	t.Parallel()
	f, high := newFixture(t), uint64(in(time.Hour))
	f.expect(script.OK, f.Vote(expiring("A")))
	f.expect(script.Lost, f.Raise(vote("A"), high))
	f.expect(script.OK, f.Vote(vote("B")))
	f.expect(script.Lost, f.Raise(vote("A"), high))
	for _, token := range []uint64{high, high - 1} {
		f.expect(script.OK, f.Raise(vote("B"), token))
		if stored := f.expect(script.Held, f.Inspect("k")).Token; stored != high {
			t.Errorf("the token is %d after a raise to %d, want %d", stored, token, high)
		}
	}
}

func TestYieldReturnsOnlyItsOwnVote(t *testing.T) {
	t.Parallel()
	f, first := newFixture(t), vote("A")
	second := first
	second.Attempt++
	f.expect(script.OK, f.Vote(first))
	f.expect(script.OK, f.Vote(second))
	f.expect(script.Skipped, f.Yield(first))
	f.expect(script.Skipped, f.Yield(vote("B")))
	f.expect(script.OK, f.Yield(second))
}

func TestRepairConditions(t *testing.T) {
	t.Parallel()
	f, ends := newFixture(t), in(time.Minute)
	last := f.setTokenAhead()
	f.expect(script.Late, f.Repair(vote("A"), 1, in(-time.Second)))
	f.expect(script.OK, f.Repair(vote("A"), 1, ends))
	if held := f.expect(script.Held, f.Inspect("k")); held.Token != last || held.Now.Add(held.Remaining) != ends {
		t.Errorf("got %+v, want token %d until %d", held, last, ends)
	}
	f.expect(script.Skipped, f.Repair(vote("B"), 1, ends))
	f.expect(script.OK, f.Break("k", "A", 0))
	f.expect(script.Finished, f.Repair(vote("A"), 1, ends))
}

// The state outlasts the tombstone.
func TestReleasedVoteIsNotRestored(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.expect(script.OK, f.Vote(vote("A")))
	f.expect(script.OK, f.Release("k", "A", script.ReleasePlain))
	servertest.Must(t, f.client.Del(t.Context(), "{k}:gone:A").Err())
	f.expect(script.Finished, f.Repair(vote("A"), 1, in(time.Minute)))
	f.expect(script.Finished, f.Vote(vote("A")))
}
