package etcdbackend_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/locker/locker/internal/test/servertest"
)

// store writes entries for n locks whose names start with name.
func (f *fixture) store(name string, n int, label string) {
	f.t.Helper()
	const perTxn = 100
	for first := 0; first < n; first += perTxn {
		puts := make([]clientv3.Op, perTxn)
		for i := range puts {
			puts[i] = clientv3.OpPut(fmt.Sprint(f.prefix, name, first+i, "\x001"), `{"holder":"`+label+`"}`)
		}
		must(f.t, errOf(f.admin.Txn(f.t.Context()).Then(puts...).Commit()))
	}
}

// listing is what a call of List has cost the server.
type listing struct{ visited, largestPage atomic.Int64 }

// list requires List to find so many locks, on a client that accepts messages of 4 MiB.
func (f *fixture) list(want int) *listing {
	f.t.Helper()
	cost := new(listing)
	measure := func(
		ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		err := invoke(ctx, method, req, reply, cc, opts...)
		if txn, ok := reply.(*pb.TxnResponse); ok && len(txn.Responses) > 0 {
			page, bytes := txn.Responses[0].GetResponseRange(), 0
			for _, kv := range page.GetKvs() {
				bytes += len(kv.Key) + len(kv.Value)
			}
			cost.visited.Add(page.GetCount())
			cost.largestPage.Store(max(cost.largestPage.Load(), int64(bytes)))
		}
		return err
	}
	b := f.wrap(newClient(f.t, clientv3.Config{
		Endpoints: []string{f.server.Addr}, MaxCallRecvMsgSize: 4 << 20, DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(measure)},
	}))
	keys := make(map[string]bool)
	for h, err := range b.List(f.t.Context()) {
		must(f.t, err)
		if keys[h.Key] {
			f.t.Fatalf("List repeats %q", h.Key)
		}
		keys[h.Key] = true
	}
	if len(keys) != want {
		f.t.Errorf("List found %d locks, want %d", len(keys), want)
	}
	return cost
}

// etcd counts all keys that are left for each page.
func TestListVisitsEachKeyAFewTimes(t *testing.T) {
	t.Parallel()
	const locks = 20_000
	f := private(t)
	f.store("k", locks, "")
	if visited := f.list(locks).visited.Load(); visited > 13*locks { // pages of a fixed size visit each 20 times
		t.Errorf("the server visited %d keys to list %d locks", visited, locks)
	}
}

func TestListPagesAreBounded(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	longest := strings.Repeat("x", 1024)
	t.Run("long-labels", func(t *testing.T) {
		f := private(t)
		f.store("k", 30_000, longest)
		if size := f.list(30_000).largestPage.Load(); size > 2<<20+1<<16 {
			t.Errorf("a page has %d bytes", size)
		}
	})
	t.Run("long-labels-follow-short-ones", func(t *testing.T) {
		f := private(t)
		f.store("a", 50_000, "")
		f.store("b", 10_000, longest)
		f.list(60_000)
	})
}
