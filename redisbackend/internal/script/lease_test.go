package script_test

import (
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

func lasting(id string, ttl time.Duration) script.Vote {
	v := vote(id)
	v.TTL = ttl
	return v
}

// wantKeptUntil checks that the key "k" excludes a writer until the given time, and that Redis keeps
// its state for that long.
func (f fixture) wantKeptUntil(want script.Time, after string) {
	f.t.Helper()
	refusal := f.expect(script.Held, f.write(vote("rival")))
	if ends := refusal.Now.Add(refusal.Remaining); ends < want {
		f.t.Errorf("after %s, the lease ends early, by %d µs", after, want-ends)
	}
	if kept := f.client.PTTL(f.t.Context(), "{k}").Val(); in(kept) < want {
		f.t.Errorf("after %s, the state expires before the lease, in %v", after, kept)
	}
}

func TestLeaseLastsItsTTL(t *testing.T) {
	eachMode(t, func(f fixture, m mode) {
		a := lasting("A", time.Hour-time.Nanosecond) // which is rounded up
		f.wantKeptUntil(f.expect(script.OK, m.grant(a)).Now.Add(time.Hour), "a grant")
		f.wantKeptUntil(f.expect(script.OK, m.grant(a)).Now.Add(time.Hour), "a repeat")
		f.wantKeptUntil(f.expect(script.OK, m.renew(a)).Now.Add(time.Hour), "a renewal")
	})
}

func TestTransferredLeaseLastsItsTTL(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	from := locker.Lease{ID: "A", Token: f.expect(script.OK, f.write(vote("A"))).Token}
	moved := f.expect(script.OK, f.Transfer(from, lasting("B", time.Hour).Request, 0))
	f.wantKeptUntil(moved.Now.Add(time.Hour), "a transfer")

	from = locker.Lease{ID: "B", Token: from.Token, State: backend.Revocation{}}
	revoked := f.expect(script.OK, f.Transfer(from, lasting("C", time.Hour).Request, 0))
	f.wantKeptUntil(revoked.Now.Add(time.Hour), "a revocation")
}

func TestGroupLastsAsLongAsItsLastReader(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	ends := f.expect(script.OK, f.read(lasting("A", time.Hour))).Now.Add(time.Hour)
	f.expect(script.OK, f.read(vote("B")))
	token := f.expect(script.OK, f.read(vote("C"))).Token
	f.wantKeptUntil(ends, "another reader's grant")
	f.expect(script.OK, f.ExtendShared(leaseOf(vote("C"))))
	f.wantKeptUntil(ends, "another reader's renewal")
	f.expect(script.OK, f.ReleaseShared("k", "B", script.ReleasePlain))
	f.wantKeptUntil(ends, "another reader's release")
	f.expect(script.OK, f.Break("k", "", token))
	f.wantKeptUntil(ends, "another reader's break")
}

// The state is evicted, and the set still lists a reader whose time has not run out.
func TestReaderOfAFormerGroupHoldsNothing(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	token := f.expect(script.OK, f.read(vote("A"))).Token
	servertest.Must(t, f.client.Del(t.Context(), "{k}").Err())

	ends := f.expect(script.OK, f.write(lasting("writer", time.Hour))).Now.Add(time.Hour)
	f.expect(script.Finished, f.read(vote("A")))
	f.expect(script.Lost, f.Break("k", "", token))
	f.expect(script.Lost, f.ReleaseShared("k", "A", script.ReleasePlain))
	f.wantKeptUntil(ends, "a former reader's calls")

	f.expect(script.OK, f.Release("k", "writer", script.ReleasePlain))
	f.expect(script.OK, f.read(vote("B")))
	f.expect(script.Lost, f.ExtendShared(leaseOf(vote("A"))))
}

func TestExpiredReaderIsNotGrantedAgainBesideAnother(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.expect(script.OK, f.write(expiring("writer")))
	f.expect(script.OK, f.read(vote("A")))
	f.expect(script.OK, f.read(expiring("B")))
	f.expect(script.OK, f.read(vote("C")))
	f.expect(script.Finished, f.read(vote("B")))
	f.expect(script.Finished, f.write(vote("writer")))
}

func TestFirstWaiterNeedsAFreeKey(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.expect(script.OK, f.write(vote("holder")))
	f.expect(script.Queued, f.Acquire(vote("A").Request, script.Wait, script.Recovery{}))
	poll := f.Acquire(vote("A").Request, script.Poll, script.Recovery{}).Declare("holder")
	if reply, err := transport.Eval(t.Context(), f.client, poll); err != nil || reply.Status == script.OK {
		t.Errorf("the first waiter was not refused: %+v, %v", reply, err)
	}
}

// wantNotification checks that the call tells the request, which listens on f's channel, of its loss.
func (f fixture) wantNotification(id string, call script.Call) {
	f.t.Helper()
	ctx := f.t.Context()
	events := f.client.Subscribe(ctx, f.Channel())
	defer events.Close()
	_, err := events.Receive(ctx)
	servertest.Must(f.t, err)
	f.expect(script.OK, call)
	servertest.Must(f.t, f.client.Publish(ctx, f.Channel(), "nothing").Err())
	event, err := events.ReceiveMessage(ctx)
	servertest.Must(f.t, err)
	if event.Payload != "lost "+id {
		f.t.Errorf("%s was told %s", id, event.Payload)
	}
}

// otherProcess returns a Store with another channel.
func (f fixture) otherProcess() *script.Store {
	store, err := script.NewStore("", time.Minute)
	servertest.Must(f.t, err)
	return store
}

func TestBreakPublishesTheLoss(t *testing.T) {
	eachMode(t, func(f fixture, m mode) {
		token := f.expect(script.OK, m.grant(vote("holder"))).Token
		f.wantNotification("holder", f.otherProcess().Break("k", "", token))
	})
}

func TestRevocationPublishesTheLoss(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	other := f.otherProcess()
	token := f.expect(script.OK, other.Acquire(vote("sender").Request, script.Once, script.Recovery{})).Token
	f.expect(script.OK, f.Transfer(locker.Lease{ID: "sender", Token: token}, vote("receiver").Request, 0))
	from := locker.Lease{ID: "receiver", Token: token, State: backend.Revocation{}}
	f.wantNotification("receiver", other.Transfer(from, vote("operator").Request, 0))
}

func TestOnlyCallsOfOneScriptShareIt(t *testing.T) {
	f := fixture{t: t}
	f.Store = f.otherProcess()
	f.SetGrouped(true)
	renewal := f.ExtendShared(leaseOf(vote("A")))
	if !renewal.Joins(renewal) {
		t.Error("two renewals do not share a script")
	}
	if f.ReleaseShared("k", "B", script.ReleasePlain).Joins(renewal) {
		t.Error("a renewal would run as a release")
	}
}
