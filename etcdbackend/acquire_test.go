package etcdbackend_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"runtime"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func TestStoredFormat(t *testing.T) {
	t.Parallel()
	f := shared(t)
	req := try("a/b")
	req.Holder = "me"
	lease := acquire(t, f.open(), req)
	kv := f.lastEntry("a/b")
	value := regexp.MustCompile(`^{"id":"` + req.ID + `","holder":"me","locker":"\w{16}","since":\d{13}}$`)
	key := fmt.Sprintf("%sa/b\x00%x", f.prefix, kv.Lease)
	if string(kv.Key) != key || !value.Match(kv.Value) || uint64(kv.CreateRevision) != lease.Token {
		t.Errorf("token %d is stored as %v", lease.Token, kv)
	}
}

// Reusing the key matters too, because etcd indexes every deleted key until compaction.
func TestUncontendedLockTakesTwoRequestsAndReusesItsKey(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var on atomic.Bool
	var requests atomic.Int32
	b := f.dial(intercept(&on, func(ctx context.Context, req any, send sender) error {
		if _, background := req.(*pb.LeaseRevokeRequest); !background {
			requests.Add(1)
		}
		return send(ctx)
	}))
	cycle(t, b, "k")
	on.Store(true)
	keys := map[string]bool{}
	for range 20 {
		lease := acquire(t, b, request("k"))
		keys[string(f.lastEntry("k").Key)] = true
		must(t, b.Release(t.Context(), lease))
	}
	if requests.Load() != 40 || len(keys) != 1 {
		t.Errorf("20 locks took %d requests and %d keys, want 40 and 1", requests.Load(), len(keys))
	}
}

func TestGrantReplyLost(t *testing.T) {
	t.Parallel()
	var on atomic.Bool
	on.Store(true)
	b := shared(t).dial(intercept(&on, func(ctx context.Context, _ *pb.LeaseGrantRequest, send sender) error {
		on.Store(false)
		_ = send(ctx)
		return errReplyLost
	}))
	if got := b.Capabilities().MinTTL; on.Load() || got != 2*time.Second {
		t.Errorf("MinTTL = %v, want 2s after a lost reply", got)
	}
	cycle(t, b, "k")
}

func TestJoinReplyLost(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var on atomic.Bool
	var late sender
	b := f.dial(intercept(&on, func(ctx context.Context, txn *pb.TxnRequest, send sender) error {
		if len(txn.Success) == 0 || txn.Success[0].GetRequestPut() == nil { // not a join
			return send(ctx)
		}
		on.Store(false)
		late = send
		_ = send(ctx)
		return errReplyLost
	}))
	for _, req := range []locker.Request{try("k"), request("k")} {
		on.Store(true)
		lease := acquire(t, b, req)
		if want := f.lastEntry("k").CreateRevision; lease.Token != uint64(want) {
			t.Errorf("token = %d, want %d", lease.Token, want)
		}
		must(t, b.Release(t.Context(), lease))
		if err := late(t.Context()); !errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
			t.Fatalf("a late copy of the join returned %v, want its lease to be gone", err)
		}
	}

	lease := acquire(t, b, try("k"))
	on.Store(true)
	done := enqueue(t.Context(), t, b, request("k"))
	time.Sleep(200 * time.Millisecond)
	if len(done) > 0 {
		t.Fatalf("the wait ended while the lock was held: %v", <-done)
	}
	must(t, b.Release(t.Context(), lease))
	must(t, servertest.Receive(t, done))
}

func TestIdleLeaseRevoked(t *testing.T) {
	t.Parallel()
	f := shared(t)
	b := f.open()
	lease := acquire(t, b, try("k"))
	id := clientv3.LeaseID(f.lastEntry("k").Lease)
	must(t, b.Release(t.Context(), lease))
	must(t, errOf(f.admin.Revoke(t.Context(), id)))
	cycle(t, b, "k")
}

func TestIdleLeaseEndsBetweenJoinAndKeepalive(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var on atomic.Bool
	revoked := make(chan struct{})
	keepalives := keepaliveTap{send: func(ctx context.Context, _ int32, _ *pb.LeaseKeepAliveRequest) error {
		if on.Load() {
			return await(ctx, revoked)
		}
		return nil
	}}
	b := f.dial(keepalives.on("LeaseKeepAlive"),
		intercept(&on, func(ctx context.Context, txn *pb.TxnRequest, send sender) error {
			defer close(revoked)
			defer on.Store(false)
			id := clientv3.LeaseID(txn.Success[0].GetRequestPut().Lease)
			return errors.Join(send(ctx), errOf(f.admin.Revoke(ctx, id)))
		}))
	cycle(t, b, "k")
	f.clock.suspend(time.Second)
	on.Store(true)
	lease := acquire(t, b, try("k"))
	servertest.Receive(t, revoked)
	must(t, errOf(b.Extend(t.Context(), lease)))
}

// By the monotonic clock alone, the idle lease would still look fresh.
func TestSuspendBetweenLocks(t *testing.T) {
	t.Parallel()
	f := shared(t)
	b := f.dial()
	cycle(t, b, "k")
	f.clock.suspend(time.Second)
	start := time.Now()
	if lease := acquire(t, b, try("k")); lease.Start.Before(start) {
		t.Error("the lease counts from before the suspend")
	}
}

// While election timeouts are being changed, a member's minimum TTL can exceed the leader's.
func TestLongerReportedTTLIsIgnored(t *testing.T) {
	t.Parallel()
	var on atomic.Bool
	b := shared(t).dial(grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any,
		cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		err := invoke(ctx, method, req, reply, cc, opts...)
		if granted, ok := reply.(*pb.LeaseGrantResponse); ok && on.Load() {
			granted.TTL = 8
		}
		return err
	}))
	on.Store(true)
	if lease := acquire(t, b, requestFor("k", 3*time.Second)); lease.TTL != 3*time.Second {
		t.Errorf("TTL = %v, want 3s", lease.TTL)
	}
}

func TestHeldLockDropsItsContext(t *testing.T) {
	t.Parallel()
	b := shared(t).open()
	type key struct{}
	value := new([1024]byte)
	kept := weak.Make(value)
	lease, err := b.Acquire(context.WithValue(t.Context(), key{}, value), try("k"))
	must(t, err)
	eventually(t, "the context is collected", func() bool {
		runtime.GC()
		return kept.Value() == nil
	})
	must(t, b.Release(t.Context(), lease))
}
