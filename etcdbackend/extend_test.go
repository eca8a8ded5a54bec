package etcdbackend_test

import (
	"context"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// A deposed leader acknowledges keepalives in its old term.
func TestKeepaliveFromOldTermDoesNotCount(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var staleStreams atomic.Int32
	keepalives := keepaliveTap{recv: func(n int32, resp *pb.LeaseKeepAliveResponse) {
		if n <= staleStreams.Load() {
			resp.Header.RaftTerm--
		}
	}}
	b := f.dial(keepalives.on("LeaseKeepAlive"))
	lease := acquire(t, b, try("k"))
	cycle(t, b, "reused")
	f.clock.suspend(time.Second)

	staleStreams.Store(1000)
	wantUnavailable(t, errOf(b.Extend(within(t, 2*time.Second), lease)), "")
	wantUnavailable(t, errOf(b.Acquire(within(t, 2*time.Second), try("reused"))), "")

	staleStreams.Store(keepalives.opened.Load() + 1) // only a later stream reaches the new leader
	must(t, errOf(b.Extend(t.Context(), lease)))
}

func TestKeepaliveStreamHangsAndNextOneFails(t *testing.T) {
	t.Parallel()
	var frozen atomic.Int32
	keepalives := keepaliveTap{send: func(ctx context.Context, n int32, _ *pb.LeaseKeepAliveRequest) error {
		switch last := frozen.Load(); {
		case n <= last:
			return hang(ctx)
		case last > 0 && n == last+1:
			return io.EOF
		}
		return nil
	}}
	b := shared(t).dialTwice(keepalives.on("LeaseKeepAlive"))
	lease := acquire(t, b, try("k"))
	frozen.Store(keepalives.opened.Load())
	must(t, errOf(b.Extend(within(t, 5*time.Second), lease)))
}

// A follower forwards the keepalives of one stream to the leader one at a time.
func TestKeepalivesAreSpreadOverBoundedStreams(t *testing.T) {
	t.Parallel()
	t.Run("few", func(t *testing.T) { wantSpread(t, 32, 32, 4) })
	t.Run("many", func(t *testing.T) { wantSpread(t, 70*16, 1024, 16) })
}

// wantSpread renews a number of leases at once, and checks how their keepalives fill the streams.
func wantSpread(t *testing.T, renewed, inFlight, onOneStream int) {
	var on atomic.Bool
	var mu sync.Mutex
	perStream := map[int32]int{}
	sent := func() (all, most int) {
		mu.Lock()
		defer mu.Unlock()
		for _, n := range perStream {
			all, most = all+n, max(most, n)
		}
		return all, most
	}
	resumed := make(chan struct{})
	keepalives := keepaliveTap{
		send: func(_ context.Context, n int32, _ *pb.LeaseKeepAliveRequest) error {
			mu.Lock()
			defer mu.Unlock()
			if on.Load() {
				perStream[n]++
			}
			return nil
		},
		recv: func(int32, *pb.LeaseKeepAliveResponse) {
			if on.Load() {
				_ = await(t.Context(), resumed)
			}
		},
	}
	b := shared(t).dial(keepalives.on("LeaseKeepAlive"))
	leases := slices.Repeat(acquireMany(t, b, 16), renewed/16)
	on.Store(true)
	done := make(chan []locker.ExtendResult, 1)
	go func() { done <- b.ExtendBatch(t.Context(), leases) }()
	eventually(t, "the keepalives are sent", func() bool { all, _ := sent(); return all >= inFlight })
	if all, most := sent(); all != inFlight || most != onOneStream {
		t.Errorf("%d keepalives are in flight, up to %d on one stream; want %d and %d", all, most, inFlight, onOneStream)
	}
	close(resumed)
	for _, r := range servertest.Receive(t, done) {
		must(t, r.Err)
	}
	if n := keepalives.opened.Load(); n > 66 {
		t.Errorf("%d streams were opened, want at most 66", n)
	}
}

func TestExtendBatch(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var on, fail atomic.Bool
	var reads atomic.Int32
	b := f.dial(intercept(&on, func(ctx context.Context, _ *pb.TxnRequest, send sender) error {
		if reads.Add(1); fail.Load() {
			return rpctypes.ErrGRPCNoLeader
		}
		return send(ctx)
	}))
	if wrapper := struct{ locker.Locker }{b}; b.BatchLimit(wrapper) != 0 {
		t.Error("a wrapper gets batches")
	}
	leases := acquireMany(t, b, b.BatchLimit(b))
	must(t, errOf(f.admin.Delete(t.Context(), string(f.lastEntry("7").Key))))
	leases[3].State = nil
	on.Store(true)
	start := time.Now()
	for i, r := range b.ExtendBatch(t.Context(), leases) {
		switch {
		case i == 3:
			wantPermanent(t, r.Err, "another Locker")
		case i == 7:
			wantIs(t, r.Err, locker.ErrLost)
		case r.Err != nil || r.Lease.Token != leases[i].Token || r.Lease.Start.Before(start):
			t.Errorf("lease %d: got %+v", i, r)
		}
	}
	fail.Store(true)
	wantUnavailable(t, b.ExtendBatch(t.Context(), leases)[0].Err, "no leader")
	if n := reads.Load(); n != 4 {
		t.Errorf("two full batches took %d reads, want two each", n)
	}
	must(t, b.Close())
	wantIs(t, b.ExtendBatch(t.Context(), leases)[0].Err, locker.ErrClosed)
}

func TestExtendRefusesBadLeases(t *testing.T) {
	t.Parallel()
	f := shared(t)
	b := f.open()
	lease := acquire(t, b, try("k"))
	wantPermanent(t, errOf(f.open().Extend(t.Context(), lease)), "another Locker")
	lease.TTL *= 2
	wantPermanent(t, errOf(b.Extend(t.Context(), lease)), "cannot raise the TTL")
}
