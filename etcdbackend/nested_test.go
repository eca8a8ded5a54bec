package etcdbackend_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/servertest"
)

// needs lists the reasons for which a member can refuse a transaction.
type needs struct {
	ReadPermission, WritePermission, Space bool
}

// checkedByOldMember returns what a member finds that ignores gets and nested transactions.
func checkedByOldMember(txn *pb.TxnRequest) (n needs) {
	n.ReadPermission = len(txn.Compare) > 0
	for _, op := range slices.Concat(txn.Success, txn.Failure) {
		if remove := op.GetRequestDeleteRange(); remove != nil {
			n.WritePermission = true
			n.ReadPermission = n.ReadPermission || remove.PrevKv
		}
		if op.GetRequestPut() != nil {
			n.WritePermission = true
			n.Space = true
		}
	}
	return n
}

// checkedByNewMember returns what a member finds that checks every operation.
func checkedByNewMember(txn *pb.TxnRequest) needs {
	n := checkedByOldMember(txn)
	for _, op := range slices.Concat(txn.Success, txn.Failure) {
		if op.GetRequestRange() != nil {
			n.ReadPermission = true
		}
		if nested := op.GetRequestTxn(); nested != nil {
			inner := checkedByNewMember(nested)
			n.ReadPermission = n.ReadPermission || inner.ReadPermission
			n.WritePermission = n.WritePermission || inner.WritePermission
			n.Space = n.Space || inner.Space
		}
	}
	return n
}

// internal/test/routine plays the upgrade in which a difference would make the members diverge.
func TestOldAndNewMembersRefuseAlike(t *testing.T) {
	t.Parallel()
	var on, sharedJoin atomic.Bool
	on.Store(true)
	inspect := intercept(&on, func(ctx context.Context, txn *pb.TxnRequest, send sender) error {
		old, current := checkedByOldMember(txn), checkedByNewMember(txn)
		if changesData := current.WritePermission; changesData && old != current {
			t.Errorf("an old member checks %+v, and a new one %+v, in %v", old, current, txn)
		}
		err := send(ctx)
		if isSharedJoin(txn) && err == nil {
			sharedJoin.Store(true)
		}
		return err
	})
	f := shared(t)
	sendEveryTransaction(t, f.dial(inspect))

	busy := f.crowded(clientv3.Config{DialOptions: []grpc.DialOption{inspect}}, deliver)
	leases := acquireMany(t, busy, 50)
	queued := enqueue(t.Context(), t, busy, request(leases[0].Key))
	concurrently(t, len(leases), func(i int) error { return busy.Release(t.Context(), leases[i]) })
	must(t, servertest.Receive(t, queued))
	if !sharedJoin.Load() {
		t.Error("no shared join has succeeded")
	}
}

// sendEveryTransaction makes each call of a Backend that is not under load.
func sendEveryTransaction(t *testing.T, b *etcdbackend.Backend) {
	t.Helper()
	ctx := t.Context()
	exercise(t, b)

	writer := acquire(t, b, try("read"))
	reader := request("read")
	reader.Shared = true
	queued := enqueue(ctx, t, b, reader)
	must(t, errOf(b.InspectTokens(ctx, []string{"read"})))
	must(t, b.Release(ctx, writer))
	must(t, servertest.Receive(t, queued))

	moved, err := b.Transfer(ctx, acquire(t, b, try("moved")), try("moved"))
	must(t, err)
	from, to := revocationOf(moved)
	must(t, errOf(b.Transfer(ctx, from, to)))

	must(t, errOf(b.ClaimRecord(ctx, "job", 1)))
	must(t, b.WriteRecord(ctx, locker.Record{Key: "job", Token: 1, Seq: 1}))
	must(t, errOf(b.ReadRecord(ctx, "job")))
	must(t, b.DeleteRecord(ctx, "job"))
}
