package script_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/script"
)

// mode is one way to hold the key "k". Each has scripts of its own.
type mode struct {
	grant, renew func(script.Vote) script.Call
	release      func(name, id string, kind script.ReleaseKind) script.Call
}

func (f fixture) write(v script.Vote) script.Call {
	return f.Acquire(v.Request, script.Once, script.Recovery{})
}

func (f fixture) read(v script.Vote) script.Call {
	v.Shared = true
	return f.Acquire(v.Request, script.Once, script.Recovery{})
}

func leaseOf(v script.Vote) locker.Lease { return script.Lease(v.Request, 0, time.Time{}) }

func eachMode(t *testing.T, test func(fixture, mode)) {
	t.Parallel()
	f := newFixture(t)
	extend := func(v script.Vote) script.Call { return f.Extend(leaseOf(v)) }
	extendShared := func(v script.Vote) script.Call { return f.ExtendShared(leaseOf(v)) }
	for name, m := range map[string]mode{
		"writer": {grant: f.write, renew: extend, release: f.Release},
		"reader": {grant: f.read, renew: extendShared, release: f.ReleaseShared},
		"vote":   {grant: f.Vote, renew: f.ExtendVote, release: f.Release},
	} {
		t.Run(name, func(t *testing.T) {
			servertest.Must(t, f.client.FlushAll(t.Context()).Err())
			f := fixture{f.Store, t, f.client}
			f.setIntactSince(1)
			test(f, m)
		})
	}
}

func (f fixture) setIntactSince(since script.Time) {
	servertest.Must(f.t, f.client.Set(f.t.Context(), "memory", "abc "+since.String(), 0).Err())
}

// setTokenAhead leaves the key free, with a last token that is ahead of the clock.
func (f fixture) setTokenAhead() uint64 {
	token := uint64(in(time.Hour))
	state := fmt.Sprintf("%016d %016d %016d %010d 0000 \x7f - ", token, 0, 0, 0)
	servertest.Must(f.t, f.client.Set(f.t.Context(), "{k}", state, 0).Err())
	return token
}

// expiring returns a request whose lease has ended by the next call.
func expiring(id string) script.Vote {
	v := vote(id)
	v.TTL = time.Microsecond
	return v
}

func (f fixture) wantLongTombstone(id string) {
	f.t.Helper()
	if left := f.client.PTTL(f.t.Context(), "{k}:gone:"+id).Val(); left < 100*time.Second {
		f.t.Errorf("the tombstone of %s expires in %v, want about two minutes", id, left)
	}
}

func TestTokenExceedsTheLast(t *testing.T) {
	eachMode(t, func(f fixture, m mode) {
		last := f.setTokenAhead()
		for _, id := range []string{"A", "B"} {
			token := f.expect(script.OK, m.grant(expiring(id))).Token
			if token <= last {
				f.t.Errorf("token %d follows %d", token, last)
			}
			last = token
		}
		if kept := f.client.PTTL(f.t.Context(), "{k}").Val(); uint64(in(kept)) < last {
			f.t.Errorf("the state expires in %v, before the clock has passed its token", kept)
		}
	})
}

func TestExpiredLeaseIsNotRevived(t *testing.T) {
	eachMode(t, func(f fixture, m mode) {
		a := expiring("A")
		f.expect(script.OK, m.grant(a))
		f.expect(script.Lost, m.renew(a))
		f.expect(script.Finished, m.grant(a))
	})
}

func TestGrantLeavesItsPredecessorATombstone(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.expect(script.OK, f.write(expiring("A")))
	f.expect(script.OK, f.write(expiring("B")))
	f.expect(script.Finished, f.write(vote("A")))
}

func TestExpiredReaderIsNotRenewedBesideAnother(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.expect(script.OK, f.read(vote("A")))
	f.expect(script.OK, f.read(expiring("B")))
	f.expect(script.Lost, f.ExtendShared(leaseOf(vote("B"))))
	f.expect(script.Held, f.write(vote("C")))
}

func TestOnlyTheHolderRenewsAndReleases(t *testing.T) {
	eachMode(t, func(f fixture, m mode) {
		f.expect(script.OK, m.grant(vote("A")))
		f.expect(script.Lost, m.renew(vote("B")))
		f.expect(script.Lost, m.release("k", "B", script.ReleasePlain))
		f.expect(script.OK, m.renew(vote("A")))
	})
}

// B replaces A in the state, so that only the tombstone remembers A.
func TestReleaseLeavesATombstone(t *testing.T) {
	eachMode(t, func(f fixture, m mode) {
		for _, id := range []string{"A", "B"} {
			f.expect(script.OK, m.grant(vote(id)))
			f.expect(script.OK, m.release("k", id, script.ReleasePlain))
			if f.client.Exists(f.t.Context(), "{k}:gone:"+id).Val() == 0 {
				f.t.Errorf("%s has no tombstone", id)
			}
		}
		f.expect(script.Finished, m.grant(vote("A")))
	})
}

func TestWithdrawalLeavesATombstone(t *testing.T) {
	eachMode(t, func(f fixture, m mode) {
		f.expect(script.OK, m.release("k", "A", script.Withdraw))
		f.expect(script.Finished, m.grant(vote("A")))
		f.wantLongTombstone("A")
	})
}

func TestWithdrawalLeavesTheQueue(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.expect(script.OK, f.write(vote("holder")))
	for id, shared := range map[string]bool{"writer": false, "reader": true} {
		req := vote(id).Request
		req.Shared = shared
		f.expect(script.Queued, f.Acquire(req, script.Wait, script.Recovery{}))
		f.expect(script.OK, f.ReleaseShared("k", id, script.Withdraw))
		if f.expect(script.Held, f.Inspect("k")).Waiters > 0 {
			t.Fatalf("the withdrawn %s still waits", id)
		}
	}
}

func TestBreakNeedsTheTokenAndLeavesATombstone(t *testing.T) {
	eachMode(t, func(f fixture, m mode) {
		token := f.expect(script.OK, m.grant(vote("A"))).Token
		f.expect(script.Lost, f.Break("k", "B", token+1))
		f.expect(script.OK, f.Break("k", "", token))
		f.expect(script.Finished, m.grant(vote("A")))
	})
}

func TestTransferNeedsALeaseAndLeavesATombstone(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	expired := locker.Lease{ID: "A", Token: f.expect(script.OK, f.write(expiring("A"))).Token}
	f.expect(script.Lost, f.Transfer(expired, vote("C").Request, 0))
	held := locker.Lease{ID: "B", Token: f.expect(script.OK, f.write(vote("B"))).Token}
	f.expect(script.Lost, f.Transfer(held, vote("A").Request, 0)) // B has left it a tombstone
	f.expect(script.OK, f.Transfer(held, vote("C").Request, 0))
	f.wantLongTombstone("B")
}

func TestRevocationDoesNotShortenTheLease(t *testing.T) {
	t.Parallel()
	f, holder := newFixture(t), vote("A")
	holder.TTL = time.Hour
	from := locker.Lease{ID: "A", Token: f.expect(script.OK, f.write(holder)).Token, State: backend.Revocation{}}
	f.expect(script.OK, f.Transfer(from, vote("B").Request, 0))
	if left := f.expect(script.Held, f.Inspect("k")).Remaining; left <= time.Minute {
		t.Errorf("%v is left of an hour", left)
	}
}

// The process that cleans up does not pin, so any write of its own would set an expiry.
func TestCleanUpSparesAHeldKey(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.Pin()
	f.expect(script.OK, f.read(vote("A")))
	cleaner, err := script.NewStore("", time.Minute)
	servertest.Must(t, err)
	f.expect(script.Held, cleaner.Forget("k"))
	f.expect(script.Skipped, cleaner.Reclaim("k"))
	f.expect(script.Skipped, cleaner.ReclaimReaders("k"))
	if left := f.client.PTTL(t.Context(), "{k}").Val(); left > 0 {
		t.Errorf("the pinned state expires in %v", left)
	}
	f.expect(script.OK, f.ExtendShared(leaseOf(vote("A"))))
}
