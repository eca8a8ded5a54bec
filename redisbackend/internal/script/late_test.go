package script_test

import (
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/redisbackend/internal/script"
)

func TestLateRenewalDoesNotShortenALease(t *testing.T) {
	f := newFixture(t)
	acquire := func(v script.Vote) script.Call { return f.Acquire(v.Request, script.Once, script.Recovery{}) }
	read := func(v script.Vote) script.Call {
		v.Shared = true
		return acquire(v)
	}
	lease := func(v script.Vote) locker.Lease { return script.Lease(v.Request, 0, time.Time{}) }
	for name, c := range map[string]struct{ grant, late func(script.Vote) script.Call }{
		"acquire":       {acquire, acquire},
		"extend":        {acquire, func(v script.Vote) script.Call { return f.Extend(lease(v)) }},
		"read":          {read, read},
		"extend-reader": {read, func(v script.Vote) script.Call { return f.ExtendShared(lease(v)) }},
		"vote":          {f.Vote, f.Vote},
		"extend-vote":   {f.Vote, f.ExtendVote},
	} {
		v := vote("A")
		v.Key, v.TTL = name, time.Hour
		f.expect(script.OK, c.grant(v))
		v.TTL = time.Minute
		f.expect(script.OK, c.late(v))
		if left := f.expect(script.Held, f.Inspect(name)).Remaining; left <= time.Minute {
			t.Errorf("%s: %v is left of an hour", name, left)
		}
	}
}

func TestLateTransferChangesNothing(t *testing.T) {
	f := newFixture(t)
	from := locker.Lease{ID: "A", Token: f.expect(script.OK, f.Acquire(vote("A").Request, script.Once, script.Recovery{})).Token}
	end := func() script.Time {
		held := f.expect(script.Held, f.Inspect("k"))
		return held.Now.Add(held.Remaining)
	}
	earlier, latest := vote("B").Request, vote("B").Request
	latest.TTL, latest.Holder = time.Hour, "latest"
	first := f.Transfer(from, earlier, 0)
	f.expect(script.OK, first)
	second := f.Transfer(from, earlier, end())
	f.expect(script.OK, f.Transfer(from, latest, end()))

	f.expect(script.Held, first)
	f.expect(script.Held, second)
	if held := f.expect(script.Held, f.Inspect("k")); held.Label != "latest" || held.Remaining <= earlier.TTL {
		t.Errorf("got %+v, want the latest call's label and TTL", held)
	}
}
