package etcdbackend_test

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/locker/locker/internal/servertest"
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
	b := shared(t).dial(keepalives.on("LeaseKeepAlive"))
	lease := acquire(t, b, try("k"))
	frozen.Store(keepalives.opened.Load())
	must(t, errOf(b.Extend(within(t, 5*time.Second), lease)))
}

// With authentication, each new stream costs the server a password check.
func TestStalledKeepalivesShareNewStreams(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	var on atomic.Bool
	resumed := make(chan struct{})
	keepalives := keepaliveTap{send: func(ctx context.Context, _ int32, _ *pb.LeaseKeepAliveRequest) error {
		if on.Load() {
			return await(ctx, resumed)
		}
		return nil
	}}
	b := shared(t).dial(keepalives.on("LeaseKeepAlive"))
	leases := acquireMany(t, b, 100)
	on.Store(true)
	time.AfterFunc(1500*time.Millisecond, func() { close(resumed) })
	before := keepalives.opened.Load()
	concurrently(t, len(leases), func(i int) error { return errOf(b.Extend(t.Context(), leases[i])) })
	if n := keepalives.opened.Load() - before; n > 10 {
		t.Errorf("%d streams were opened in 1.5 s", n)
	}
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
