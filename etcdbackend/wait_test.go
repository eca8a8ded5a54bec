package etcdbackend_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// Watches must start at the current revision, because etcd serves the others only every 100 ms.
// What happens before they start must still be noticed.
func TestBreakBeforeWatchesStart(t *testing.T) {
	t.Parallel()
	f := shared(t)
	broken := make(chan struct{})
	watches := watchTap{send: func(ctx context.Context, _ int32, req *pb.WatchRequest) error {
		if revision := req.GetCreateRequest().GetStartRevision(); revision != 0 {
			t.Errorf("a watch starts at revision %d", revision)
		}
		return await(ctx, broken)
	}}
	b := f.dial(watches.on("Watch"))
	lease, lost := acquireWatched(t, b, "k")
	done := enqueue(t.Context(), t, b, request("k"))
	must(t, f.open().Break(t.Context(), locker.Holding{Key: "k", Token: lease.Token}))
	close(broken)
	eventually(t, "the holder learns of its loss", func() bool { return len(lost) > 0 })
	must(t, servertest.Receive(t, done))
}

func TestIdleWaitersNeitherWriteNorScan(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	f := shared(t)
	var on atomic.Bool
	var polls, costly atomic.Int32
	var last string
	b := f.dial(intercept(&on, func(ctx context.Context, txn *pb.TxnRequest, send sender) error {
		for _, op := range slices.Concat(txn.Success, txn.Failure) {
			if read := op.GetRequestRange(); read == nil || len(read.RangeEnd) > 0 {
				costly.Add(1)
			} else if string(read.Key) == last {
				polls.Add(1)
			}
		}
		return send(ctx)
	}))
	other := f.open()
	acquire(t, other, try("k"))
	enqueue(t.Context(), t, other, request("k"))
	for range 5 {
		enqueue(t.Context(), t, b, requestFor("k", 3*time.Second))
	}
	last = string(f.lastEntry("k").Key)
	on.Store(true)
	// The starts of its two watches can each cause a poll too.
	eventually(t, "the last waiter has polled", func() bool { return polls.Load() >= 3 || costly.Load() > 0 })
	if n := costly.Load(); n > 0 {
		t.Errorf("idle waiters sent %d writes and range reads", n)
	}
}

func TestSilentWatch(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	var created atomic.Int32
	watches := watchTap{recv: func(_ int32, resp *pb.WatchResponse) {
		resp.Events = nil
		if resp.Created {
			created.Add(1)
		}
	}}
	b := shared(t).dial(watches.on("Watch"))
	lease := acquire(t, b, try("k"))
	done := enqueue(t.Context(), t, b, requestFor("k", 3*time.Second))
	eventually(t, "the waiter has both watches", func() bool { return created.Load() >= 2 })
	must(t, b.Release(t.Context(), lease))
	must(t, servertest.Receive(t, done))
}

func TestWaiterWithoutAWatchInspects(t *testing.T) {
	t.Parallel()
	watches := watchTap{send: func(ctx context.Context, _ int32, _ *pb.WatchRequest) error { return hang(ctx) }}
	b := shared(t).dial(watches.on("Watch"))
	lease := acquire(t, b, try("k"))
	done := enqueue(t.Context(), t, b, requestFor("k", time.Hour)) // so that no keepalive has its position checked
	must(t, b.Release(t.Context(), lease))
	must(t, servertest.Receive(t, done))
}

func TestJoinThatPassesItsBackendsReleaseNeedsNoWatch(t *testing.T) {
	t.Parallel()
	var on atomic.Bool
	releasing, joined, released := make(chan struct{}), make(chan struct{}), make(chan struct{})
	watches := watchTap{send: func(ctx context.Context, _ int32, _ *pb.WatchRequest) error { return hang(ctx) }}
	b := shared(t).dial(watches.on("Watch"), intercept(&on, func(ctx context.Context, txn *pb.TxnRequest, send sender) error {
		switch {
		case txn.Success[0].GetRequestRange() != nil: // an inspection would stand in for the watch
			return hang(ctx)
		case txn.Success[0].GetRequestPut() == nil:
			close(releasing)
			defer close(released)
			return errors.Join(await(ctx, joined), send(ctx))
		case len(txn.Compare) == 1:
			err := send(ctx)
			close(joined)
			return errors.Join(err, await(ctx, released))
		}
		return send(ctx)
	}))
	held, done := acquire(t, b, try("k")), make(chan error, 1)
	on.Store(true)
	go func() { done <- b.Release(t.Context(), held) }()
	servertest.Receive(t, releasing)
	must(t, errOf(b.Acquire(within(t, eventTimeout), request("k"))))
	must(t, servertest.Receive(t, done))
}

func TestWaiterReportsTheHolderNotItsNeighbor(t *testing.T) {
	t.Parallel()
	f := shared(t)
	b := f.open()
	req := try("k")
	req.Holder = "first"
	acquire(t, b, req)
	enqueue(t.Context(), t, b, request("k"))
	waiting, giveUp := context.WithTimeout(t.Context(), eventTimeout)
	defer giveUp()
	watches := watchTap{send: func(_ context.Context, _ int32, _ *pb.WatchRequest) error {
		giveUp() // the waiter knows its position
		return nil
	}}
	_, err := f.dial(watches.on("Watch")).Acquire(waiting, request("k"))
	if held, ok := errors.AsType[*locker.HeldError](err); !ok || held.Holder != "first" {
		t.Errorf("got %v, want a HeldError that names the holder", err)
	}
}

func TestWaiterOnSlowNetwork(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	f := shared(t)
	holder := f.open()
	lease := acquire(t, holder, try("k"))
	waiter, network := openFaulty(t, f.url())
	network.Delay(450*time.Millisecond, 450*time.Millisecond)
	defer network.Heal()
	done := make(chan error, 1)
	go func() { done <- errOf(waiter.Acquire(t.Context(), requestFor("k", 2*time.Second))) }()
	select {
	case err := <-done:
		t.Fatalf("the wait ended while the lock was held: %v", err)
	case <-time.After(5 * time.Second):
	}
	must(t, holder.Release(t.Context(), lease))
	must(t, servertest.Receive(t, done))
}

func TestWaiterLeaseRevoked(t *testing.T) {
	t.Parallel()
	f := shared(t)
	b := f.open()
	acquire(t, b, try("k"))
	done := enqueue(t.Context(), t, b, requestFor("k", time.Hour))
	time.Sleep(500 * time.Millisecond) // a request that is still joining would take a new lease
	must(t, errOf(f.admin.Revoke(t.Context(), clientv3.LeaseID(f.lastEntry("k").Lease))))
	wantPermanent(t, servertest.Receive(t, done), "lost its place in the queue")
}

// At one keepalive per third of the TTL, the lease would expire after three failures.
func TestWaiterRetriesFailedKeepalives(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	var failures atomic.Int32
	keepalives := keepaliveTap{send: func(context.Context, int32, *pb.LeaseKeepAliveRequest) error {
		if failures.Add(-1) >= 0 {
			return io.EOF
		}
		return nil
	}}
	b := shared(t).dial(keepalives.on("LeaseKeepAlive"))
	lease := acquire(t, b, try("k"))
	done := enqueue(t.Context(), t, b, requestFor("k", 4*time.Second))
	failures.Store(5)
	eventually(t, "a keepalive gets through", func() bool { return failures.Load() < 0 })
	must(t, b.Release(t.Context(), lease))
	must(t, servertest.Receive(t, done))
}

// After a reconnect, the client library resumes the watch at a revision that is gone.
func TestWaiterSurvivesCompaction(t *testing.T) {
	t.Parallel()
	f := private(t)
	holder := f.open()
	waiter, network := openFaulty(t, f.url())
	for range 3 {
		lease := acquire(t, holder, try("k"))
		done := enqueue(t.Context(), t, waiter, request("k"))
		must(t, errOf(f.admin.Put(t.Context(), "other", "")))
		put, err := f.admin.Put(t.Context(), "other", "")
		must(t, err)
		must(t, errOf(f.admin.Compact(t.Context(), put.Header.Revision)))
		network.Reset()
		must(t, holder.Release(t.Context(), lease))
		must(t, servertest.Receive(t, done))
	}
	f.wantClean(holder, waiter)
}
