package etcdbackend_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/servertest"
)

// writes are the transactions that make a key, or tie it to another lease.
type writes struct {
	mu   sync.Mutex
	late []func(context.Context) error
	join int // those that tie it to the lease of others
}

func (w *writes) carry(ctx context.Context, req any, send func(context.Context) error) error {
	if txn, ok := req.(*pb.TxnRequest); ok && len(txn.Success) > 0 && txn.Success[len(txn.Success)-1].GetRequestPut() != nil {
		w.mu.Lock()
		w.late = append(w.late, send)
		if txn.Compare[0].Target == pb.Compare_MOD {
			w.join++
		}
		w.mu.Unlock()
	}
	return send(ctx)
}

// comeLate has a copy of each arrive.
func (w *writes) comeLate(t *testing.T) {
	t.Helper()
	w.mu.Lock()
	late, join := w.late, w.join
	w.mu.Unlock()
	if join == 0 {
		t.Error("none has shared a lease")
	}
	for _, arrive := range late {
		_ = arrive(t.Context()) // the server may refuse it
	}
}

// waitLong has a Backend wait for locks that another one holds, for long enough to share a lease, and returns its requests, their answers
// and what ends them.
func waitLong(t *testing.T, b *etcdbackend.Backend, holder locker.Locker, keys int) (held []locker.Lease, reqs []locker.Request, answers []chan error, cancel func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	for i := range keys {
		hold := try(fmt.Sprint("long", i))
		hold.TTL = time.Minute
		lease, err := holder.Acquire(t.Context(), hold)
		if err != nil {
			t.Fatal(err)
		}
		req := request(lease.Key)
		req.TTL = 3 * time.Second
		held, reqs, answers = append(held, lease), append(reqs, req), append(answers, make(chan error, 1))
		go func() {
			_, err := b.Acquire(ctx, req)
			answers[i] <- err
		}()
	}
	time.Sleep(2500 * time.Millisecond) // two thirds of the TTL, and a moment
	return held, reqs, answers, cancel
}

// TestFewKeepalives: a client that waits for many locks sends no more keepalives than one that waits for one. It gets each of them with a
// lease that no other shares, also if what it has sent before comes late.
func TestFewKeepalives(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	var beats, requests atomic.Int32
	var sent writes
	b := newOn(t, server, nil, grpc.WithChainStreamInterceptor(
		func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			stream, err := open(ctx, desc, cc, method, opts...)
			if desc.StreamName != "LeaseKeepAlive" {
				return stream, err
			}
			return slowStream{stream, func() { beats.Add(1) }}, err
		}), intercept(func(ctx context.Context, _ any, send func(context.Context) error) error {
		requests.Add(1)
		return send(ctx)
	}), intercept(sent.carry))
	holder := open(t, server.URL)
	const keys = 10
	held, reqs, answers, _ := waitLong(t, b, holder, keys)
	beats.Store(0)
	requests.Store(0)
	time.Sleep(6 * time.Second) // two TTLs
	if n := beats.Load(); n < 4 || n > 8 {
		t.Errorf("%d keepalives in two TTLs for %d waiters, want 6", n, keys)
	}
	if n := requests.Load(); n > 6 {
		t.Errorf("%d other requests in two TTLs", n)
	}
	for i, lease := range held {
		if err := holder.Release(t.Context(), lease); err != nil {
			t.Fatal(err)
		}
		if err := <-answers[i]; err != nil {
			t.Errorf("wait for %s: %v", lease.Key, err)
		}
		if i == keys/2 { // when the others still wait, and keep the lease alive
			sent.comeLate(t)
		}
	}
	time.Sleep(time.Second) // the lease that they shared is gone by now
	var all sync.WaitGroup
	for _, req := range reqs {
		all.Go(func() {
			lease, err := b.Acquire(t.Context(), req) // the same request: it is held
			if err == nil {
				lease, err = b.Extend(t.Context(), lease)
			}
			if err == nil {
				err = b.Release(t.Context(), lease)
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	closeAll(t, b, holder)
	nothingLeft(t, direct(t, server.URL))
}

// TestNoGhostInACrowd: a request that waited with others gives up, and what it has sent to share their lease comes late. Its key does not
// stay in the queue for as long as the others wait.
func TestNoGhostInACrowd(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	var sent writes
	b := newOn(t, server, nil, intercept(sent.carry))
	holder := open(t, server.URL)
	held, reqs, answers, cancel := waitLong(t, b, holder, 3)
	cancel()
	for i := range answers {
		if err := <-answers[i]; !errors.Is(err, context.Canceled) {
			t.Errorf("a wait that was cancelled: %v", err)
		}
	}
	// One of them is withdrawn, the others are left to themselves.
	if err := b.Release(t.Context(), cleanUp(reqs[0])); err != nil {
		t.Error(err)
	}
	for end := time.Now().Add(2 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		waiters := 0
		for _, lease := range held {
			h, err := holder.Inspect(t.Context(), lease.Key)
			if err != nil {
				t.Fatal(err)
			}
			waiters += h.Waiters
		}
		if waiters == 0 {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("%d requests that have given up still wait", waiters)
		}
	}
	sent.comeLate(t)
	for _, lease := range held {
		if err := holder.Release(t.Context(), lease); err != nil {
			t.Fatal(err)
		}
		if lease, err := holder.Acquire(t.Context(), try(lease.Key)); err != nil {
			t.Error(err)
		} else if err := holder.Release(t.Context(), lease); err != nil {
			t.Error(err)
		}
	}
	closeAll(t, b, holder)
	nothingLeft(t, direct(t, server.URL))
}

// TestCrowdLosesItsLease: all who share a lease are told at once when it ends, and are never granted the lock.
func TestCrowdLosesItsLease(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	b, holder, admin := open(t, server.URL), open(t, server.URL), direct(t, server.URL)
	_, _, answers, _ := waitLong(t, b, holder, 4)
	leases, err := admin.Leases(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	shared := 0
	for _, l := range leases.Leases {
		of, err := admin.TimeToLive(t.Context(), l.ID, clientv3.WithAttachedKeys())
		if err != nil {
			t.Fatal(err)
		}
		if len(of.Keys) > 1 {
			shared = len(of.Keys)
			if _, err := admin.Revoke(t.Context(), l.ID); err != nil {
				t.Fatal(err)
			}
		}
	}
	if shared != len(answers) {
		t.Fatalf("%d of %d share a lease", shared, len(answers))
	}
	for i := range answers {
		select {
		case err := <-answers[i]:
			if err == nil || !strings.Contains(err.Error(), "place in the queue") {
				t.Errorf("a wait whose place was lost: %v", err)
			}
		case <-time.After(time.Second):
			t.Fatal("a wait goes on although its place was lost")
		}
	}
}

// TestDeafToDeletes: a request that waited with others gives up, and the server does not delete its key, although it keeps the lease alive
// that they share. The key goes after a TTL all the same, and the others are told to ask again.
func TestDeafToDeletes(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	b := newOn(t, server, nil, intercept(func(ctx context.Context, req any, send func(context.Context) error) error {
		if _, ok := req.(*pb.DeleteRangeRequest); ok {
			return lost(ctx)
		}
		return send(ctx)
	}))
	holder := open(t, server.URL)
	held, reqs, answers, _ := waitLong(t, b, holder, 2)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := b.Release(ctx, cleanUp(reqs[0])); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a withdrawal without an answer: %v", err)
	}
	for i := range answers {
		select {
		case err := <-answers[i]:
			if err == nil {
				t.Error("a lock that is held was granted")
			}
		case <-time.After(20 * time.Second):
			t.Fatal("a wait goes on although the lease that it shared had to end")
		}
	}
	for end := time.Now().Add(2 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		if h, err := holder.Inspect(t.Context(), held[0].Key); err != nil || time.Now().After(end) {
			t.Fatalf("%+v, %v", h, err)
		} else if h.Waiters == 0 {
			return
		}
	}
}

// TestCloseWithACrowd leaves nothing behind of those who waited together.
func TestCloseWithACrowd(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	b, holder := open(t, server.URL), open(t, server.URL)
	held, _, answers, _ := waitLong(t, b, holder, 4)
	closeAll(t, b)
	for i, lease := range held {
		if err := <-answers[i]; !errors.Is(err, locker.ErrClosed) {
			t.Errorf("a wait whose Locker was closed: %v", err)
		}
		if err := holder.Release(t.Context(), lease); err != nil {
			t.Error(err)
		}
	}
	closeAll(t, holder)
	nothingLeft(t, direct(t, server.URL))
}

// TestLateRevocation: requests that had to be repeated share a lease, and the revocation of those that they had before comes late. It does
// not end a lock that was granted meanwhile.
func TestLateRevocation(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	var armed, late atomic.Bool
	var delayed sync.WaitGroup
	b := newOn(t, server, func(c *clientv3.Client) { c.SetEndpoints(server.Addr, server.Addr) },
		intercept(func(ctx context.Context, req any, send func(context.Context) error) error {
			switch req := req.(type) {
			case *pb.TxnRequest:
				if armed.Load() && len(req.Success) > 1 { // it makes a key
					time.Sleep(2 * time.Millisecond)
					err := send(ctx)
					time.Sleep(400 * time.Millisecond) // another copy is sent meanwhile
					return err
				}
			case *pb.LeaseRevokeRequest:
				if late.Load() {
					delayed.Go(func() {
						time.Sleep(2 * time.Second)
						_ = send(context.WithoutCancel(ctx))
					})
					return lost(ctx)
				}
			}
			return send(ctx)
		}))
	defer delayed.Wait()
	holder := open(t, server.URL)
	armed.Store(true)
	late.Store(true)
	held, reqs, answers, _ := waitLong(t, b, holder, 3)
	time.Sleep(500 * time.Millisecond) // the requests took longer
	armed.Store(false)
	for _, lease := range held {
		if err := holder.Release(t.Context(), lease); err != nil {
			t.Fatal(err)
		}
	}
	late.Store(false)
	for i := range answers {
		if err := <-answers[i]; err != nil {
			t.Fatal(err)
		}
	}
	for range 5 {
		time.Sleep(500 * time.Millisecond)
		for _, req := range reqs {
			lease, err := b.Acquire(t.Context(), req) // the same request
			if err == nil {
				_, err = b.Extend(t.Context(), lease)
			}
			if err != nil {
				t.Fatalf("%s: %v", req.Key, err)
			}
		}
	}
}
