package etcdbackend_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func TestBatchedCallsGetTheirOwnResults(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var on atomic.Bool
	var txns atomic.Int32
	b := f.dial(intercept(&on, func(ctx context.Context, _ *pb.TxnRequest, send sender) error {
		txns.Add(1)
		time.Sleep(100 * time.Millisecond) // make the calls overlap
		return send(ctx)
	}))
	leases := acquireMany(t, b, 150) // more than etcd accepts in one transaction
	must(t, errOf(f.admin.Delete(t.Context(), f.prefix+"1", clientv3.WithPrefix())))
	on.Store(true)
	for _, call := range []func(locker.Lease) error{
		func(lease locker.Lease) error { return errOf(b.Extend(t.Context(), lease)) },
		func(lease locker.Lease) error { return b.Release(t.Context(), lease) },
	} {
		concurrently(t, len(leases), func(i int) error {
			if leases[i].Key[0] != '1' {
				return call(leases[i])
			}
			wantIs(t, call(leases[i]), locker.ErrLost)
			return nil
		})
		if n := int(txns.Swap(0)); n >= len(leases) {
			t.Errorf("%d calls took %d transactions", len(leases), n)
		}
	}
}

func TestDelayedGrantAndJoinAfterWithdrawal(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var onGrant, onJoin atomic.Bool
	late := make(chan sender, 2)
	acquiring, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	b := f.dial(
		intercept(&onGrant, func(ctx context.Context, _ *pb.LeaseGrantRequest, send sender) error {
			onGrant.Store(false)
			late <- send
			_ = send(ctx)
			return errReplyLost
		}),
		intercept(&onJoin, func(ctx context.Context, _ *pb.TxnRequest, send sender) error {
			late <- send
			giveUp()
			return hang(ctx)
		}))
	onGrant.Store(true)
	onJoin.Store(true)
	req := request("k")
	wantIs(t, errOf(b.Acquire(acquiring, req)), context.Canceled)
	withdraw(t, b, req)
	for range 2 {
		_ = servertest.Receive(t, late)(t.Context()) // the server may refuse it
	}
	cycle(t, f.open(), "k")
}

// etcd applies the write that fills its database, and reports that there is no space.
func TestWithdrawalUndoesRefusedWrite(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var on atomic.Bool
	b := f.dial(intercept(&on, func(ctx context.Context, _ *pb.TxnRequest, send sender) error {
		on.Store(false)
		_ = send(ctx)
		return rpctypes.ErrGRPCNoSpace
	}))
	on.Store(true)
	req := try("k")
	wantIs(t, errOf(b.Acquire(t.Context(), req)), rpctypes.ErrNoSpace)
	withdraw(t, b, req)
	acquire(t, b, try("next"))
	cycle(t, f.open(), "k")
}

// An unanswered Release can take effect at any time. Neither its grant nor its lease is used again.
func TestUnansweredRelease(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var onTxn, onRevoke atomic.Bool
	releasing, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	b := f.dial(
		intercept(&onTxn, func(ctx context.Context, _ *pb.TxnRequest, _ sender) error {
			giveUp()
			return hang(ctx)
		}),
		intercept(&onRevoke, func(ctx context.Context, _ *pb.LeaseRevokeRequest, _ sender) error { return hang(ctx) }))
	req := try("k")
	lease := acquire(t, b, req)
	id := f.lastEntry("k").Lease
	onTxn.Store(true)
	onRevoke.Store(true)
	wantIs(t, b.Release(releasing, lease), context.Canceled)
	onTxn.Store(false)
	wantPermanent(t, errOf(b.Acquire(t.Context(), req)), "already released")
	wantPermanent(t, errOf(b.Extend(t.Context(), lease)), "already released")
	must(t, b.Release(t.Context(), lease))
	acquire(t, b, try("k"))
	if f.lastEntry("k").Lease == id {
		t.Error("the next lock has a lease that is being revoked")
	}
}

// A failed Release revokes the lease. Its retry must not take the missing entry for a loss.
func TestReleaseRetriedAfterRevocation(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var on atomic.Bool
	var tries atomic.Int32
	releasing, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	b := f.dial(intercept(&on, func(context.Context, *pb.TxnRequest, sender) error {
		if tries.Add(1) == 2 { // Release has seen the first refusal
			giveUp()
		}
		return rpctypes.ErrGRPCRequestTooManyRequests
	}))
	lease := acquire(t, b, try("k"))
	on.Store(true)
	wantUnavailable(t, b.Release(releasing, lease), "too many requests")
	on.Store(false)
	acquire(t, f.open(), request("k"))
	must(t, b.Release(t.Context(), lease))
}

// A repeated delete finds no entry, which must not hide a loss that was already reported.
func TestRepeatedReleaseOfBrokenLock(t *testing.T) {
	t.Parallel()
	for name, callerRepeats := range map[string]bool{"by the backend": false, "by the caller": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := shared(t)
			var on atomic.Bool
			releasing, giveUp := context.WithCancel(t.Context())
			defer giveUp()
			b := f.dial(intercept(&on, func(ctx context.Context, _ *pb.TxnRequest, _ sender) error {
				on.Store(false)
				if callerRepeats {
					giveUp()
					return hang(ctx)
				}
				return rpctypes.ErrGRPCTimeout // so the outcome is unknown
			}))
			lease, lost := acquireWatched(t, b, "k")
			operator := f.open()
			holding, err := operator.Inspect(t.Context(), "k")
			must(t, err)
			must(t, operator.Break(t.Context(), holding))
			servertest.Receive(t, lost)

			on.Store(true)
			if callerRepeats {
				wantIs(t, b.Release(releasing, lease), context.Canceled)
			}
			wantIs(t, b.Release(t.Context(), lease), locker.ErrLost)
			if on.Load() {
				t.Error("Release sent no delete, so none was repeated")
			}
		})
	}
}

func TestExpiredLockIsNotRevoked(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var on atomic.Bool
	var id int64
	b := f.dial(intercept(&on, func(ctx context.Context, req *pb.LeaseRevokeRequest, send sender) error {
		if req.ID == id {
			t.Error("a lease that had run out was revoked")
		}
		return send(ctx)
	}))
	lease := acquire(t, b, try("k"))
	id = f.lastEntry("k").Lease
	must(t, errOf(f.admin.Revoke(t.Context(), clientv3.LeaseID(id))))
	f.clock.suspend(lease.TTL)
	on.Store(true)
	wantIs(t, b.Release(t.Context(), lease), locker.ErrLost)
	must(t, b.Close()) // waits for revocations
}

// The next lock has the same lease, and so the same key.
func TestDelayedCopyOfRelease(t *testing.T) {
	t.Parallel()
	var on atomic.Bool
	var late sender
	b := shared(t).dial(intercept(&on, func(ctx context.Context, _ *pb.TxnRequest, send sender) error {
		on.Store(false)
		late = send
		return send(ctx)
	}))
	req := try("k")
	first := acquire(t, b, req)
	on.Store(true)
	must(t, b.Release(t.Context(), first))
	next := acquire(t, b, try("k"))
	must(t, late(t.Context()))
	withdraw(t, b, req)
	must(t, errOf(b.Extend(t.Context(), next)))
}

func TestInterruptedCallsLeaveNothing(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	f := private(t)
	client, err := locker.Open(t.Context(), f.url(), locker.WithTTL(time.Minute))
	must(t, err)
	concurrently(t, 8, func(n int) error {
		for i := range 250 {
			ctx := within(t, time.Duration(i%60+1)*100*time.Microsecond)
			if lock, err := client.Acquire(ctx, fmt.Sprint(n%4)); err == nil {
				_ = lock.Release(ctx)
			}
		}
		return nil
	})
	f.wantClean(client)
}

func TestCloseLeavesNothing(t *testing.T) {
	t.Parallel()
	f := private(t)
	holder, waiter := f.open(), f.open()
	lease := acquire(t, holder, try("k"))
	done := enqueue(t.Context(), t, waiter, request("k"))
	must(t, waiter.Close())
	wantIs(t, servertest.Receive(t, done), locker.ErrClosed)
	must(t, holder.Break(t.Context(), locker.Holding{Key: "k", Token: lease.Token}))
	wantIs(t, holder.Release(t.Context(), lease), locker.ErrLost)
	f.wantClean(holder)
}

func TestIdleLeasesAreBounded(t *testing.T) {
	t.Parallel()
	f := private(t)
	b := f.dial()
	wantLeases := func(n int) {
		t.Helper()
		eventually(t, fmt.Sprint(n, " leases remain"), func() bool {
			resp, err := f.admin.Leases(t.Context())
			return err == nil && len(resp.Leases) == n
		})
	}
	for _, lease := range acquireMany(t, b, 70) {
		must(t, b.Release(t.Context(), lease))
	}
	must(t, b.Release(t.Context(), acquire(t, b, requestFor("k", time.Hour)))) // displaces an older one
	wantLeases(64)
	f.clock.suspend(30 * time.Second) // all others are now too old
	cycle(t, b, "k")
	wantLeases(2)
	f.wantClean(b)
}
