package etcdbackend_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// revocationOf returns the arguments with which locker break calls Transfer.
func revocationOf(held locker.Lease) (from locker.Lease, to locker.Request) {
	held.State = backend.Revocation{}
	return held, requestFor(held.Key, time.Second)
}

// revoke does what locker break does.
func (f *fixture) revoke(held locker.Lease) {
	f.t.Helper()
	from, to := revocationOf(held)
	must(f.t, errOf(f.open().Transfer(f.t.Context(), from, to)))
}

// grantedTTL returns the whole TTL of a lease.
func (f *fixture) grantedTTL(id int64) time.Duration {
	f.t.Helper()
	lease, err := f.admin.TimeToLive(f.t.Context(), clientv3.LeaseID(id))
	must(f.t, err)
	return time.Duration(lease.GrantedTTL) * time.Second
}

func TestRevocationTakesTheWholeTTL(t *testing.T) {
	t.Parallel()
	f := shared(t)
	held := acquire(t, f.open(), try("k"))
	f.revoke(held)
	if got := f.grantedTTL(f.lastEntry("k").Lease); got != held.TTL {
		t.Errorf("the key is kept for %v, but a keepalive in flight gives the holder %v", got, held.TTL)
	}
}

func TestRevocationOutlastsARenewalBeforeItsMove(t *testing.T) {
	t.Parallel()
	for name, failure := range map[string]error{"answered": nil, "repeated": errNoReply} {
		t.Run(name, func(t *testing.T) {
			f := shared(t)
			holder := f.open()
			held := acquire(t, holder, try("k"))
			var on atomic.Bool
			renewals := make(chan locker.Lease, 1)
			b := f.dial(interceptMoves(&on, func(ctx context.Context, send sender) error {
				on.Store(false)
				renewed, err := holder.Extend(ctx, held)
				renewals <- renewed
				return errors.Join(err, send(ctx), failure)
			}))
			on.Store(true)
			from, to := revocationOf(held)
			to.TTL = held.TTL // so that a repeat could take the first call's lease for its own
			kept, err := b.Transfer(t.Context(), from, to)
			if errors.Is(err, errNoReply) {
				kept, err = b.Transfer(t.Context(), from, to)
			}
			must(t, err)
			renewed := <-renewals
			if early := renewed.Start.Add(renewed.TTL).Sub(kept.Start.Add(kept.TTL)); early > 0 {
				t.Errorf("the revocation's lease ends %v before the holder's", early)
			}
		})
	}
}

// The move arrives when its lease has just the holder's TTL left, and its sender has given up. Instead of
// waiting that long, the test revokes the leases that etcd would have removed by then.
func TestLateRevocationIsRefused(t *testing.T) {
	t.Parallel()
	f := shared(t)
	holder := f.open()
	held := acquire(t, holder, try("k"))
	var on atomic.Bool
	var writes []*pb.RequestOp
	var deliver sender
	b := f.dial(intercept(&on, func(ctx context.Context, txn *pb.TxnRequest, send sender) error {
		if len(txn.Compare) == 0 {
			return send(ctx)
		}
		writes, deliver = txn.Success, send
		return errNoReply
	}))
	on.Store(true)
	from, to := revocationOf(held)
	wantIs(t, errOf(b.Transfer(t.Context(), from, to)), errNoReply)
	must(t, b.Close())

	former, next := f.lastEntry("k").Lease, writes[0].GetRequestPut().GetLease()
	delay := f.grantedTTL(next) - held.TTL
	lag := held.TTL + b.Capabilities().Expiry // of a server that pauses for as long as the holder can survive
	for _, write := range writes {
		id := write.GetRequestPut().GetLease()
		grantedEarlier := id < next // one server's IDs increase
		if id != former && grantedEarlier && f.grantedTTL(id)+lag <= delay {
			must(t, errOf(f.admin.Revoke(t.Context(), clientv3.LeaseID(id))))
		}
	}
	if err := deliver(t.Context()); f.lastEntry("k").Lease != former {
		t.Fatalf("a move that is over %v late takes effect (%v), although a renewal can outlast its lease", delay, err)
	}
	must(t, errOf(holder.Extend(t.Context(), held)))
}

// A deposed leader does not know the leases that its successor has granted.
func TestRevocationNeedsTheHoldersTTL(t *testing.T) {
	t.Parallel()
	f := shared(t)
	held := acquire(t, f.open(), try("k"))
	var on atomic.Bool
	b := f.dial(intercept(&on, func(ctx context.Context, req *pb.LeaseTimeToLiveRequest, send sender) error {
		on.Store(false)
		req.ID = 1 // no such lease
		return send(ctx)
	}))
	on.Store(true)
	from, to := revocationOf(held)
	must(t, errOf(b.Transfer(t.Context(), from, to)))
	if got := f.grantedTTL(f.lastEntry("k").Lease); got != held.TTL {
		t.Errorf("the key is kept for %v, want %v", got, held.TTL)
	}
}

func TestReceiverLearnsOfARevocation(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var told atomic.Bool
	to := try("k")
	to.Lost = func(locker.Reason) { told.Store(true) }
	held, err := f.open().Transfer(t.Context(), acquire(t, f.open(), try("k")), to)
	must(t, err)
	f.revoke(held)
	eventually(t, "the receiver learns of its loss", told.Load)
}
