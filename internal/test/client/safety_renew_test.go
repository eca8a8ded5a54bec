package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/locker/locker"
)

// shortenedTo delivers a renewal, and returns a lease with a TTL of d.
func shortenedTo(d time.Duration) fault {
	return amended(func(lease *locker.Lease) { lease.TTL = d })
}

func TestShorterLeaseEndsTheLockSooner(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithTTL(time.Hour), locker.WithoutHeartbeat())
		s.on("extend", first(shortenedTo(ttl)))
		l := acquire(t, c)
		s.at(time.Second)
		matches(t, l.Extend(t.Context()), nil)
		s.closesAt(l.Done(), time.Second+validFor)
	})
}

func TestRenewalThatHasRunOutIsALoss(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithoutHeartbeat())
		s.on("extend", first(amended(func(lease *locker.Lease) {
			lease.TTL = time.Second
			time.Sleep(lease.TTL)
		})))
		l := acquire(t, c)
		s.at(time.Second)
		isLost(t, l.Extend(t.Context()), l, locker.ReasonExpired)
	})
}

func TestOlderReplyDoesNotRestoreALongerLease(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithTTL(time.Hour), locker.WithoutHeartbeat())
		s.on("extend", first(ignoresContext(0, time.Second), shortenedTo(ttl)))
		l := acquire(t, c)
		s.at(1500 * time.Millisecond)
		older := background(func() error { return l.Extend(t.Context()) })
		s.at(2 * time.Second)
		matches(t, l.Extend(t.Context()), nil)
		matches(t, <-older, nil)
		s.closesAt(l.Done(), 2*time.Second+validFor)
	})
}

func TestLeaseBesideAnErrorDoesNotCount(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.on("extend", always(func(context.Context, func() (locker.Lease, error)) (locker.Lease, error) {
			return locker.Lease{Start: time.Now(), TTL: ttl}, errRefused
		}))
		s.closesAt(acquire(t, c).Done(), validFor)
	})
}

func TestNextCallGetsTheLatestState(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.on("extend", first(amended(func(lease *locker.Lease) { lease.State = "renewed" })))
		s.on("release", first(answers(nil)))
		l := acquire(t, c)
		s.at(ttl / 2)
		matches(t, l.Release(t.Context()), nil)
		equal(t, "state of the release", s.seen("release")[0].lease.State, any("renewed"))
	})
}

// napsAfterReply suspends the machine in Shard, which a Client calls before it applies a renewal's reply.
type napsAfterReply struct{ *napping }

func (n napsAfterReply) Shard(locker.Lease) string {
	if len(n.seen("extend")) > 0 {
		n.suspend(ttl)
	}
	return ""
}

func TestSuspendAfterTheReplyFailsExtend(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n := &napping{spy: newSpy(t)}
		l := acquire(t, newClient(t, napsAfterReply{n}))
		n.at(time.Second)
		isLost(t, l.Extend(t.Context()), l, locker.ReasonExpired)
	})
}

// editedBatches is a spy whose batches return what edit makes of their results.
type editedBatches struct {
	*batching
	edit func([]locker.ExtendResult) []locker.ExtendResult
}

func (editedBatches) BatchLimit(locker.Locker) int { return 100 }

func (b editedBatches) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	return b.edit(b.batching.ExtendBatch(ctx, leases))
}

// batchOfTwo returns locks with a TTL of ttl and of an hour, which share a batch at ttl/3. Later renewals hang.
func batchOfTwo(t *testing.T, edit func([]locker.ExtendResult) []locker.ExtendResult) (s *spy, short, long *locker.Lock) {
	t.Helper()
	s = newSpy(t)
	s.on("extend", func(n int) fault {
		if n <= 2 {
			return delivered
		}
		return hung
	})
	c := newClient(t, editedBatches{&batching{spy: s}, edit}, locker.WithHeartbeat(ttl/3))
	return s, acquireMany(t, c, 1)[0], acquire(t, c, locker.WithTTL(time.Hour))
}

func TestEachLockOfABatchGetsItsOwnLease(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, short, long := batchOfTwo(t, func(results []locker.ExtendResult) []locker.ExtendResult { return results })
		shortBefore, longBefore := short.Deadline(), long.Deadline()
		s.at(ttl / 2)
		equal(t, "deadline moved by", short.Deadline().Sub(shortBefore), ttl/3)
		equal(t, "deadline moved by", long.Deadline().Sub(longBefore), ttl/3)
	})
}

func TestIncompleteBatchRenewsNothing(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, short, _ := batchOfTwo(t, func(results []locker.ExtendResult) []locker.ExtendResult { return results[1:] })
		s.closesAt(short.Done(), validFor)
	})
}

// The long lock keeps the batch running. The short one is still valid when the reply arrives, by an older renewal.
func TestBatchReplyAfterALocksDeadlineDoesNotCount(t *testing.T) {
	bubble(t, func(t *testing.T) {
		b := &batching{spy: newSpy(t)}
		c := newClient(t, b, locker.WithHeartbeat(8*time.Second))
		short := acquireMany(t, c, 1)[0]
		acquire(t, c, locker.WithTTL(time.Hour))
		b.on("extend", first(ignoresContext(0, time.Second), ignoresContext(0, time.Second)))
		const sent = 7100 * time.Millisecond
		b.at(sent)
		matches(t, short.Extend(t.Context()), nil)
		b.at(ttl + time.Second)
		equal(t, "batches", b.batches.Load(), 1)
		equal(t, "deadline", short.Deadline().Sub(b.made), sent+validFor)
	})
}

func TestMinHoldOutlastsAFailedRenewal(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithMinHold(4*ttl))
		s.on("extend", first(refused, refused)) // the long lease, and the first renewal
		matches(t, c.Do(t.Context(), "k", noWork), nil)
		acquire(t, s.rival())
		equal(t, "next grant", s.now(), 4*ttl)
	})
}

func TestMinHoldOfDoAllCoversItsFirstKey(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithMinHold(time.Second))
		s.on("acquire", first(delivered, travels(2*time.Second, 0)))
		matches(t, c.DoAll(t.Context(), []string{"k", "later"}, func(context.Context, lockMap) error { return nil }), nil)
		acquire(t, s.rival())
		equal(t, "next grant", s.now(), 3*time.Second)
	})
}
