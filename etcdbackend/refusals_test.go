package etcdbackend_test

import (
	"context"
	"errors"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/etcdtest"
)

// The keys of records begin like the queue of a lock with the empty name.
func TestInvalidKeysDoNotAddressRecords(t *testing.T) {
	t.Parallel()
	f := shared(t)
	b := f.open()
	must(t, errOf(b.ClaimRecord(t.Context(), "job", 7)))
	stored, err := f.admin.Get(t.Context(), f.prefix, clientv3.WithFirstCreate()...)
	must(t, err)
	lease := acquire(t, b, try("k"))
	for _, key := range []string{"", "\x00", "\x00\x00job"} {
		if held, err := b.Inspect(t.Context(), key); err != nil || held.Token != 0 {
			t.Errorf("Inspect(%q) = %+v, %v", key, held, err)
		}
		if tokens, err := b.InspectTokens(t.Context(), []string{key, "k"}); err != nil || tokens[0] != 0 || tokens[1] != lease.Token {
			t.Errorf("InspectTokens(%q, k) = %v, %v", key, tokens, err)
		}
		wantIs(t, b.Break(t.Context(), locker.Holding{Key: key, Token: uint64(stored.Kvs[0].CreateRevision)}), locker.ErrLost)
	}
	servertest.WantRecord(t, b, locker.Record{Key: "job", Token: 7})
}

func TestDeniedKeyDoesNotFailItsBatch(t *testing.T) {
	t.Parallel()
	const locks, denied = 30, 11
	f := private(t, "--bcrypt-cost", "4")
	f.enableAuth()
	var transactions atomic.Int32
	count := func(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, send grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		if _, ok := req.(*pb.TxnRequest); ok {
			transactions.Add(1)
		}
		return send(ctx, method, req, reply, conn, opts...)
	}
	b := f.wrap(newClient(t, clientv3.Config{
		Endpoints: []string{f.server.Addr}, Username: "writer", Password: "s3cret",
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(count)},
	}))
	leases := make([]locker.Lease, locks)
	for i := range leases {
		leases[i] = acquire(t, b, try(strconv.Itoa(i)))
	}
	end, queue := clientv3.GetPrefixRangeEnd(f.prefix), f.prefix+leases[denied].Key+"\x00"
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	must(t, errOf(f.admin.RoleGrantPermission(t.Context(), "writer", f.prefix, queue, readWrite)))
	must(t, errOf(f.admin.RoleGrantPermission(t.Context(), "writer", clientv3.GetPrefixRangeEnd(queue), end, readWrite)))
	must(t, errOf(f.admin.RoleRevokePermission(t.Context(), "writer", f.prefix, end)))

	for range 2 {
		transactions.Store(0)
		for i, result := range b.ExtendBatch(t.Context(), leases) {
			if (i == denied) != (result.Err != nil) {
				t.Errorf("renewal %d: %v", i, result.Err)
			}
		}
	}
	if n := transactions.Load(); n != 2 {
		t.Errorf("once the key is known, a batch takes %d transactions, want 2", n)
	}
	concurrently(t, locks, func(i int) error {
		if err := b.Release(t.Context(), leases[i]); i != denied {
			return err
		}
		return nil
	})
}

func TestOpenDoesNotWaitForAMinority(t *testing.T) {
	t.Parallel()
	f, foreign := shared(t), private(t).server
	// The slow endpoint replies only after Open, and then turns out to belong to another cluster.
	_, port, _ := net.SplitHostPort(f.server.Addr)
	opened := make(chan struct{})
	b := etcdtest.Open(t, f.server.URL+",localhost:"+port+","+foreign.Addr+"/"+f.prefix, locker.Config{
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr != foreign.Addr {
				addr = f.server.Addr
			} else if err := await(ctx, opened); err != nil {
				return nil, err
			}
			return new(net.Dialer).DialContext(ctx, network, addr)
		},
	})
	close(opened)
	eventually(t, "grants stop", func() bool {
		return errors.Is(errOf(b.Acquire(t.Context(), try("k"))), locker.ErrUnavailable)
	})
}

// A member that is partitioned from its peers lets a request hang, unless it asks for a leader.
func TestLoginGetsPastAMemberWithoutALeader(t *testing.T) {
	t.Parallel()
	f := private(t)
	f.enableAuth()
	asked, noteAsked := context.WithCancel(t.Context())
	defer noteAsked()
	leaderless := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		noteAsked()
		if len(metadata.ValueFromIncomingContext(stream.Context(), rpctypes.MetadataRequireLeaderKey)) == 0 {
			<-stream.Context().Done()
		}
		return rpctypes.ErrGRPCNoLeader
	}))
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	go func() { _ = leaderless.Serve(listener) }()
	defer leaderless.Stop()

	rawURL := strings.Replace(f.urlAs("writer"), "@", "@"+listener.Addr().String()+",", 1)
	b := etcdtest.Open(t, rawURL, locker.Config{
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr != listener.Addr().String() { // so that the login reaches the other one first
				if err := await(ctx, asked.Done()); err != nil {
					return nil, err
				}
			}
			return new(net.Dialer).DialContext(ctx, network, addr)
		},
	})
	acquire(t, b, try("k"))
}
