package etcdbackend_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
)

// These tests decide what becomes of single requests, which the backend repeats: of those that are lost, late, or answered badly.

// intercept has a test carry requests. send may be called any number of times, and later, too.
func intercept(carry func(ctx context.Context, req any, send func(context.Context) error) error) grpc.DialOption {
	return grpc.WithChainUnaryInterceptor(
		func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			return carry(ctx, req, func(ctx context.Context) error { return invoke(ctx, method, req, reply, cc, opts...) })
		})
}

// lost is a request without an answer.
func lost(ctx context.Context) error {
	<-ctx.Done()
	return status.FromContextError(ctx.Err()).Err()
}

// free fails the test if the key is held.
func free(t *testing.T, server *servertest.Server, key string) {
	t.Helper()
	b := open(t, server.URL)
	lease, err := b.Acquire(t.Context(), try(key))
	if err == nil {
		err = b.Release(t.Context(), lease)
	}
	if err != nil {
		t.Error(err)
	}
}

// isRelease tells the request that deletes the key of a lock.
func isRelease(req any) bool {
	txn, ok := req.(*pb.TxnRequest)
	return ok && len(txn.Success) == 1 && txn.Success[0].GetRequestDeleteRange() != nil
}

func cleanUp(req locker.Request) locker.Lease { return locker.Lease{Key: req.Key, ID: req.ID} }

// TestLateCopies: what a withdrawn request has sent comes late, the request for its lease too, whose first answer was lost. Nothing of it
// stands in the way of the next.
func TestLateCopies(t *testing.T) {
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	var armed atomic.Bool
	var late []func(context.Context) error
	b := newOn(t, server, nil, intercept(func(ctx context.Context, req any, send func(context.Context) error) error {
		if !armed.Load() {
			return send(ctx)
		}
		switch req.(type) {
		case *pb.LeaseGrantRequest:
			if len(late) == 0 {
				late = append(late, send)
				_ = send(ctx)
				return status.Error(codes.Unavailable, "the answer was lost")
			}
		case *pb.TxnRequest:
			armed.Store(false)
			late = append(late, send)
			return lost(ctx)
		}
		return send(ctx)
	}))
	armed.Store(true)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	req := request("k")
	req.TTL = time.Minute // of no lease that there is already
	if _, err := b.Acquire(ctx, req); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("an Acquire without an answer: %v", err)
	}
	if err := b.Release(t.Context(), cleanUp(req)); err != nil {
		t.Fatal(err)
	}
	if len(late) != 2 {
		t.Fatalf("%d requests come late, want one for a lease and one for the key", len(late))
	}
	for _, arrive := range late {
		_ = arrive(t.Context()) // the server may refuse it
	}
	free(t, server, "k")
}

// TestManyHang: a member answers none of many calls, and neither the first copies of them. Those do not keep the next copies from
// being sent.
func TestManyHang(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	var armed atomic.Bool
	var mu sync.Mutex
	copies := make(map[string]int)
	b := newOn(t, server, func(c *clientv3.Client) { c.SetEndpoints(server.Addr, server.Addr) },
		intercept(func(ctx context.Context, req any, send func(context.Context) error) error {
			if txn, ok := req.(*pb.TxnRequest); ok && armed.Load() && len(txn.Compare) > 0 {
				key := string(txn.Compare[0].Key)
				mu.Lock()
				copies[key]++
				hangs := copies[key] <= 2
				mu.Unlock()
				if hangs {
					return lost(ctx)
				}
			}
			return send(ctx)
		}))
	armed.Store(true)
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
	defer cancel()
	var all sync.WaitGroup
	for i := range 32 {
		all.Go(func() {
			if _, err := b.Acquire(ctx, try(fmt.Sprint(i))); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
}

// TestWriteThatFillsTheDatabase: the server does it, and answers that it has no space.
func TestWriteThatFillsTheDatabase(t *testing.T) {
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	var full atomic.Bool
	b := newOn(t, server, nil, intercept(func(ctx context.Context, req any, send func(context.Context) error) error {
		err := send(ctx)
		if _, ok := req.(*pb.TxnRequest); ok && full.Swap(false) {
			return rpctypes.ErrGRPCNoSpace
		}
		return err
	}))
	full.Store(true)
	req := try("k")
	if _, err := b.Acquire(t.Context(), req); !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Fatalf("an Acquire on a full server: %v", err)
	}
	if err := b.Release(t.Context(), cleanUp(req)); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Acquire(t.Context(), try("next")); err != nil { // with a lease that is there, perhaps
		t.Fatal(err)
	}
	free(t, server, "k")
}

// TestBusyServer: one that has too many requests is asked again.
func TestBusyServer(t *testing.T) {
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	var armed atomic.Bool
	var n atomic.Int32
	b := newOn(t, server, nil, intercept(func(ctx context.Context, _ any, send func(context.Context) error) error {
		if armed.Load() && n.Add(1)%2 == 1 {
			return rpctypes.ErrGRPCRequestTooManyRequests
		}
		return send(ctx)
	}))
	armed.Store(true)
	works(t, b)
}

// TestReleaseUnderWay: a Release whose ctx is over may free the lock later. Its request is not granted again before that.
func TestReleaseUnderWay(t *testing.T) {
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	var slow atomic.Bool
	b := newOn(t, server, nil, intercept(func(ctx context.Context, req any, send func(context.Context) error) error {
		if isRelease(req) && slow.Load() {
			return lost(ctx)
		}
		return send(ctx)
	}))
	req := try("k")
	lease, err := b.Acquire(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	slow.Store(true)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := b.Release(ctx, lease); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("a Release without an answer: %v", err)
	}
	if _, err := b.Acquire(t.Context(), req); err == nil {
		t.Error("the request was granted again")
	}
	slow.Store(false)
	if err := b.Release(t.Context(), lease); err != nil {
		t.Error(err)
	}
}

// TestHiddenCopyOfARelease: something below the backend has sent a release twice, and the copy comes when another lock has a key of that name.
func TestHiddenCopyOfARelease(t *testing.T) {
	t.Parallel()
	var copies []func(context.Context) error
	b := newOn(t, servertest.Etcd(t, servertest.EtcdOptions{Private: true}), nil, intercept(func(ctx context.Context, req any, send func(context.Context) error) error {
		if isRelease(req) {
			copies = append(copies, send)
		}
		return send(ctx)
	}))
	works(t, b)
	lease, err := b.Acquire(t.Context(), try("k"))
	if err != nil || len(copies) == 0 {
		t.Fatalf("%d releases were sent; then %v", len(copies), err)
	}
	for _, send := range copies {
		if err := send(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := b.Extend(t.Context(), lease); err != nil {
		t.Errorf("after a late copy of an earlier release: %v", err)
	}
}

// TestMinimaDiffer: while the members of a cluster are given another election timeout, each answers with its own least TTL. The leader
// may have less.
func TestMinimaDiffer(t *testing.T) {
	t.Parallel()
	var armed atomic.Bool
	b := newOn(t, servertest.Etcd(t, servertest.EtcdOptions{Private: true}), nil, grpc.WithChainUnaryInterceptor(
		func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			err := invoke(ctx, method, req, reply, cc, opts...)
			if granted, ok := reply.(*pb.LeaseGrantResponse); ok && armed.Load() {
				granted.TTL = 8
			}
			return err
		}))
	armed.Store(true)
	req := try("k")
	req.TTL = 3 * time.Second
	if lease, err := b.Acquire(t.Context(), req); err != nil || lease.TTL != req.TTL {
		t.Errorf("a TTL of %v, of which the leader need not know more, is trusted for %v (%v)", req.TTL, lease.TTL, err)
	}
}

// TestStreamsThatFail: the member that keepalives go to has stopped, and the next one ends the stream at once.
func TestStreamsThatFail(t *testing.T) {
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	var armed atomic.Bool
	var streams atomic.Int32
	b := newOn(t, server, nil, grpc.WithChainStreamInterceptor(
		func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			if desc.StreamName != "LeaseKeepAlive" {
				return open(ctx, desc, cc, method, opts...)
			}
			n := streams.Add(1)
			if armed.Load() && n == 2 {
				return nil, status.Error(codes.Unavailable, "it ends")
			}
			stream, err := open(ctx, desc, cc, method, opts...)
			return slowStream{stream, func() {
				if armed.Load() && n == 1 {
					<-ctx.Done()
				}
			}}, err
		}))
	works(t, b)
	b.SetClock(later(100 * time.Millisecond)) // old enough for a keepalive
	armed.Store(true)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if _, err := b.Acquire(ctx, try("k")); err != nil {
		t.Errorf("%d streams were opened: %v", streams.Load(), err)
	}
}

// TestFewStreams: the member that keepalives go to has stopped while many locks are renewed. They take other streams together: with
// users, each stream costs the server the check of a password.
func TestFewStreams(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	var silent atomic.Bool
	var streams atomic.Int32
	b := newOn(t, server, nil, grpc.WithChainStreamInterceptor(
		func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			stream, err := open(ctx, desc, cc, method, opts...)
			if desc.StreamName != "LeaseKeepAlive" {
				return stream, err
			}
			streams.Add(1)
			return slowStream{stream, func() {
				for silent.Load() && ctx.Err() == nil {
					time.Sleep(time.Millisecond)
				}
			}}, err
		}))
	leases := make([]locker.Lease, 100)
	for i := range leases {
		var err error
		if leases[i], err = b.Acquire(t.Context(), try(fmt.Sprint("k", i))); err != nil {
			t.Fatal(err)
		}
	}
	silent.Store(true)
	time.AfterFunc(1500*time.Millisecond, func() { silent.Store(false) })
	before := streams.Load()
	var renewals sync.WaitGroup
	for _, lease := range leases {
		renewals.Go(func() {
			if _, err := b.Extend(t.Context(), lease); err != nil {
				t.Errorf("extend: %v", err)
			}
		})
	}
	renewals.Wait()
	if n := streams.Load() - before; n > 10 {
		t.Errorf("%d streams were opened in 1.5 s", n)
	}
}

// TestFailedGrant: a lease was granted, and no answer came for so long that the call has failed. It is revoked late, and must not be that of the
// next lock by then.
func TestFailedGrant(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	var silent atomic.Bool
	revoke := make(chan struct{})
	b := newOn(t, server, nil, intercept(func(ctx context.Context, req any, send func(context.Context) error) error {
		_, grants := req.(*pb.LeaseGrantRequest)
		if _, revokes := req.(*pb.LeaseRevokeRequest); revokes {
			<-revoke
		}
		if err := send(ctx); err != nil || !grants || !silent.Load() {
			return err
		}
		return status.Error(codes.Unavailable, "the answer was lost")
	}))
	silent.Store(true)
	req := request("k")
	req.TTL = time.Minute // of no lease that there is already
	if _, err := b.Acquire(t.Context(), req); err == nil {
		t.Fatal("an Acquire without an answer has succeeded")
	}
	silent.Store(false)
	if err := b.Release(t.Context(), cleanUp(req)); err != nil {
		t.Fatal(err)
	}
	next := request("k")
	next.TTL = time.Minute
	lease, err := b.Acquire(t.Context(), next)
	if err != nil {
		t.Fatal(err)
	}
	close(revoke)
	for range 20 {
		if _, err := open(t, server.URL).Acquire(t.Context(), try("k")); !errors.Is(err, locker.ErrHeld) {
			t.Fatalf("another asks for a lock that is held: %v", err)
		}
		time.Sleep(20 * time.Millisecond)
	}
	if err := b.Release(t.Context(), lease); err != nil {
		t.Error(err)
	}
}

// TestMetadataOfTheCaller: what a program's ctx carries for its own servers is not sent to etcd, which may take it for a login.
func TestMetadataOfTheCaller(t *testing.T) {
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	var asked atomic.Bool
	b := newOn(t, server, nil, intercept(func(ctx context.Context, _ any, send func(context.Context) error) error {
		asked.Store(true)
		if md, _ := metadata.FromOutgoingContext(ctx); len(md["authorization"]) > 0 {
			t.Errorf("etcd was sent %v", md)
		}
		return send(ctx)
	}))
	asked.Store(false)
	ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer secret")
	lease, err := b.Acquire(ctx, try("k"))
	if err == nil {
		err = b.Release(ctx, lease)
	}
	if err != nil || !asked.Load() {
		t.Errorf("asked: %t; %v", asked.Load(), err)
	}
}
