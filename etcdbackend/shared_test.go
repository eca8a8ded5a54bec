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

func reader(req locker.Request) locker.Request {
	req.Shared = true
	return req
}

func TestReaderFormatAndRequests(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var on atomic.Bool
	var txns atomic.Int32
	b := f.dial(intercept(&on, func(ctx context.Context, _ *pb.TxnRequest, send sender) error {
		txns.Add(1)
		return send(ctx)
	}))
	acquire(t, f.open(), reader(try("k")))
	on.Store(true)
	req := reader(request("k"))
	lease := acquire(t, b, req)
	kv := f.lastEntry("k")
	if key := fmt.Sprintf("%sk\x00r%x", f.prefix, kv.Lease); string(kv.Key) != key || uint64(kv.CreateRevision) != lease.Token {
		t.Errorf("token %d is stored as %v", lease.Token, kv)
	}
	req.Shared = false
	wantPermanent(t, errOf(b.Acquire(t.Context(), req)), "in use for another key or mode")
	must(t, b.Release(t.Context(), lease))
	if n := txns.Load(); n != 2 {
		t.Errorf("a second reader took %d transactions, want 2", n)
	}
}

// The repeated join must find the reader's own entry, and ignore a writer that has queued behind it.
func TestReaderJoinReplyLost(t *testing.T) {
	t.Parallel()
	f := shared(t)
	other := f.open()
	for i, req := range []locker.Request{try(""), request("")} {
		req.Key = fmt.Sprint(i)
		var on atomic.Bool
		joined, queued := make(chan sender, 1), make(chan struct{})
		b := f.dial(intercept(&on, func(ctx context.Context, _ *pb.TxnRequest, send sender) error {
			on.Store(false)
			_ = send(ctx)
			joined <- send
			_ = await(ctx, queued)
			return errReplyLost
		}))
		first := acquire(t, other, reader(try(req.Key)))
		on.Store(true)
		var lease locker.Lease
		granted := make(chan error, 1)
		go func() {
			var err error
			lease, err = b.Acquire(t.Context(), reader(req))
			granted <- err
		}()
		late := servertest.Receive(t, joined)
		token := f.lastEntry(req.Key).CreateRevision
		writer := enqueue(t.Context(), t, other, request(req.Key))
		close(queued)
		must(t, servertest.Receive(t, granted))
		if lease.Token != uint64(token) {
			t.Errorf("token = %d, want %d", lease.Token, token)
		}
		must(t, b.Release(t.Context(), lease))
		must(t, other.Release(t.Context(), first))
		must(t, servertest.Receive(t, writer))
		wantIs(t, late(t.Context()), rpctypes.ErrGRPCLeaseNotFound)
	}
}

// The lease outlives the entry here, so only the entry can show that the position is lost.
func TestReaderWithoutEntryIsNotGranted(t *testing.T) {
	t.Parallel()
	f := shared(t)
	b := f.open()
	writer := acquire(t, b, try("k"))
	key := string(f.lastEntry("k").Key)
	done := enqueue(t.Context(), t, b, reader(request("k")))
	both := []clientv3.Op{clientv3.OpDelete(key), clientv3.OpDelete(string(f.lastEntry("k").Key))}
	must(t, errOf(f.admin.Txn(t.Context()).Then(both...).Commit()))
	wantPermanent(t, servertest.Receive(t, done), "lost its place in the queue")
	wantIs(t, b.Release(t.Context(), writer), locker.ErrLost)
}

// The readers span several pages of List. Each writes twice: to join, and when it is granted.
func TestThousandReadersBetweenTwoWriters(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const n = 1000
	f := private(t)
	var on atomic.Bool
	var writes atomic.Int32
	on.Store(true)
	b := f.dial(intercept(&on, func(ctx context.Context, txn *pb.TxnRequest, send sender) error {
		err := send(ctx)
		if err == nil && len(txn.Compare) > 0 {
			writes.Add(1)
		}
		return err
	}))
	other := f.open()
	first := acquire(t, other, requestFor("k", time.Hour))
	writes.Store(0)
	leases, granted := make([]locker.Lease, n), make(chan error, n)
	for i := range n {
		go func() {
			var err error
			leases[i], err = b.Acquire(t.Context(), reader(requestFor("k", time.Hour)))
			granted <- err
		}()
		if i%50 == 49 {
			eventually(t, "the readers are queued", func() bool { return int(writes.Load()) > i })
		}
	}
	last := enqueue(t.Context(), t, other, requestFor("k", time.Hour))
	if len(granted) > 0 {
		t.Fatalf("a reader stopped waiting for the writer: %v", <-granted)
	}
	must(t, other.Release(t.Context(), first))
	for range n {
		must(t, servertest.Receive(t, granted))
	}
	if got := writes.Load(); got != 2*n {
		t.Errorf("%d readers sent %d writes, want two each", n, got)
	}
	inspected, err := other.Inspect(t.Context(), "k")
	must(t, err)
	holdings := []locker.Holding{inspected}
	for h, err := range other.List(t.Context()) {
		must(t, err)
		holdings = append(holdings, h)
	}
	for _, h := range holdings {
		if len(holdings) != 2 || h.Readers != n || h.Waiters != 1 || h.Token != inspected.Token {
			t.Errorf("got %+v, want %d readers and a waiter from both Inspect and List", holdings, n)
		}
	}
	concurrently(t, n-1, func(i int) error { return b.Release(t.Context(), leases[i+1]) })
	if len(last) > 0 {
		t.Fatalf("the writer stopped waiting for the last reader: %v", <-last)
	}
	must(t, b.Release(t.Context(), leases[0]))
	must(t, servertest.Receive(t, last))
}
