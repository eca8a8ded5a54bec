package etcdbackend_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
)

// electorate is a Backend on a private server whose Raft term the test can raise.
type electorate struct {
	*fixture
	b            *etcdbackend.Backend
	elections    atomic.Uint64
	formerLeases []clientv3.LeaseStatus // those that existed at the latest election

	// Each of these is nil, or carries the requests of its kind.
	onGrant, onMove, onRead atomic.Pointer[carrier]
	grants                  atomic.Int32
	keepalives              sync.Map // the IDs of the leases that have had one

	unheard    atomic.Bool // no call of extend has followed the latest election
	watchesLag atomic.Bool // their member has heard of no election
}

// A carrier decides what becomes of a request.
type carrier func(context.Context, sender) error

func newElectorate(t *testing.T) *electorate {
	e := &electorate{fixture: private(t)}
	keepalives := keepaliveTap{recv: func(_ int32, resp *pb.LeaseKeepAliveResponse) {
		resp.Header.RaftTerm += e.elections.Load()
		e.keepalives.Store(resp.ID, true)
	}}
	watches := watchTap{recv: func(_ int32, resp *pb.WatchResponse) {
		if !e.watchesLag.Load() {
			resp.Header.RaftTerm += e.elections.Load()
		}
	}}
	e.b = e.dial(keepalives.on("LeaseKeepAlive"), watches.on("Watch"), grpc.WithChainUnaryInterceptor(e.intercept))
	return e
}

func (e *electorate) intercept(
	ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	send := func(ctx context.Context) error { return invoke(ctx, method, req, reply, cc, opts...) }
	defer func() { // a member adds the term last, too
		if resp, ok := reply.(interface{ GetHeader() *pb.ResponseHeader }); ok && resp.GetHeader() != nil {
			resp.GetHeader().RaftTerm += e.elections.Load()
		}
	}()
	var carry *carrier
	switch req := req.(type) {
	case *pb.LeaseGrantRequest:
		e.grants.Add(1)
		carry = e.onGrant.Load()
	case *pb.TxnRequest:
		if len(req.Success) > 0 && req.Success[0].GetRequestPut().GetIgnoreValue() {
			carry = e.onMove.Load()
		} else if len(req.Success) > 0 && req.Success[0].GetRequestRange() != nil {
			carry = e.onRead.Load()
		}
	}
	if carry == nil {
		return send(ctx)
	}
	return (*carry)(ctx, send)
}

// elect replaces the leader.
func (e *electorate) elect() {
	e.unheard.Store(true)
	e.t.Helper()
	leases, err := e.admin.Leases(e.t.Context())
	must(e.t, err)
	e.formerLeases = leases.Leases
	e.elections.Add(1)
}

// resumeFormerLeader revokes every lease that the former leader knows.
func (e *electorate) resumeFormerLeader() {
	for _, lease := range e.formerLeases {
		_, _ = e.admin.Revoke(e.t.Context(), lease.ID) // the Backend may have revoked it
	}
}

// extend renews a lock that must be held. It makes a single attempt, except for the first renewal after an
// election, whose news closes the keepalive streams.
func (e *electorate) extend(held locker.Lease) {
	e.t.Helper()
	if e.unheard.Swap(false) {
		must(e.t, errOf(e.b.Extend(e.t.Context(), held)))
		return
	}
	must(e.t, e.b.ExtendBatch(e.t.Context(), []locker.Lease{held})[0].Err)
}

// awaitEnd waits until a lease has been revoked.
func (e *electorate) awaitEnd(id int64) {
	e.t.Helper()
	eventually(e.t, "the former lease is revoked", func() bool { return e.grantedTTL(id) == 0 })
}

// A barrier holds one request up, before it is sent or after the server has replied.
type barrier struct{ reached, open chan struct{} }

// stopNext puts a barrier in the way of the next request.
func stopNext(on *atomic.Pointer[carrier], afterServer bool) barrier {
	b := barrier{make(chan struct{}), make(chan struct{})}
	on.Store(new(carrier(func(ctx context.Context, send sender) (err error) {
		on.Store(nil)
		if afterServer {
			err = send(ctx)
		}
		close(b.reached)
		if await(ctx, b.open) != nil {
			return hang(ctx)
		}
		if !afterServer {
			err = send(ctx)
		}
		return err
	})))
	return b
}

const beforeServer, afterServer = false, true
