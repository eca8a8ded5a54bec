package etcdbackend_test

import (
	"context"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

var wantFinding = servertest.WantFinding

func TestReviewOneServer(t *testing.T) {
	t.Parallel()
	b := shared(t).open()
	wantFinding(t, b, "replicas", locker.SeverityWarning, "fewer than 3")
	wantFinding(t, b, "storage", locker.SeverityOK, "no alarms")
	wantFinding(t, b, "permissions", locker.SeverityOK, "read and write")
}

func TestReviewCompaction(t *testing.T) {
	t.Parallel()
	f := private(t)
	var added atomic.Int64 // to the revision that the server reports
	var halfFull atomic.Bool
	b := f.dial(grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any,
		cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		err := invoke(ctx, method, req, reply, cc, opts...)
		if txn, ok := reply.(*pb.TxnResponse); ok && len(txn.Responses) > 0 {
			txn.Responses[0].GetResponseRange().Header.Revision += added.Load()
		}
		if status, ok := reply.(*pb.StatusResponse); ok && halfFull.Load() {
			status.DbSizeQuota = 2 * status.DbSize
		}
		return err
	}))
	wantFinding(t, b, "compaction", locker.SeverityOK, "too few revisions")
	halfFull.Store(true)
	wantFinding(t, b, "compaction", locker.SeverityWarning, "not been compacted")
	halfFull.Store(false)
	added.Store(10_000)
	wantFinding(t, b, "compaction", locker.SeverityWarning, "last 10001 revisions have not been compacted")
	must(t, errOf(f.admin.Put(t.Context(), "k", "")))
	must(t, errOf(f.admin.Compact(t.Context(), 2)))
	wantFinding(t, b, "compaction", locker.SeverityOK, "are compacted")
	added.Store(3_000_000) // compacted once, long ago
	wantFinding(t, b, "compaction", locker.SeverityWarning, "last 3000000 revisions")
}

func TestReviewCluster(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	wantFinding(t, open(t, servertest.EtcdThree(t).URL), "replicas", locker.SeverityOK, "1 of 3")
}
