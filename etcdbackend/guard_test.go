package etcdbackend_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/servertest/etcdtest"
)

// keyNeeds is the set of permissions and revisions for which a member checks a transaction.
type keyNeeds map[string]bool

func (n keyNeeds) addKeys(permission string, key, end []byte) {
	n[fmt.Sprintf("%s %q to %q", permission, key, end)] = true
}

// add includes what the most thorough member checks, or else the least thorough one.
func (n keyNeeds) add(txn *pb.TxnRequest, thorough, nested bool) {
	checksPermissions := thorough || !nested
	for _, c := range txn.Compare {
		if checksPermissions {
			n.addKeys("read", c.Key, c.RangeEnd)
		}
	}
	for _, op := range slices.Concat(txn.Success, txn.Failure) {
		if get := op.GetRequestRange(); get != nil {
			if thorough {
				n.addKeys("read", get.Key, get.RangeEnd)
			}
			if get.Revision != 0 && (thorough || nested) {
				n[fmt.Sprint("revision ", get.Revision)] = true
			}
		}
		if put := op.GetRequestPut(); put != nil && checksPermissions {
			n["space"] = true
			n.addKeys("write", put.Key, nil)
			if put.PrevKv && thorough {
				n.addKeys("read", put.Key, nil)
			}
		}
		if remove := op.GetRequestDeleteRange(); remove != nil && checksPermissions {
			n.addKeys("write", remove.Key, remove.RangeEnd)
			if remove.PrevKv {
				n.addKeys("read", remove.Key, remove.RangeEnd)
			}
		}
		if inner := op.GetRequestTxn(); inner != nil {
			n.add(inner, thorough, true)
		}
	}
}

// internal/test/routine sends the same operations to real members that refuse them.
func TestMembersCheckGuardedWritesAlike(t *testing.T) {
	t.Parallel()
	for name, op := range etcdtest.GuardedOperations("data/", 1) {
		t.Run(name, func(t *testing.T) {
			var on atomic.Bool
			on.Store(true)
			f := shared(t)
			client := f.client(intercept(&on, func(ctx context.Context, txn *pb.TxnRequest, send sender) error {
				least, most := keyNeeds{}, keyNeeds{}
				least.add(txn, false, false)
				most.add(txn, true, false)
				for need := range most {
					if !least[need] {
						t.Errorf("only some members check %s; all check %q", need, slices.Sorted(maps.Keys(least)))
					}
				}
				return send(ctx)
			}))
			client.KV = namespace.NewKV(client.KV, f.prefix)
			must(t, errOf(etcdbackend.NewGuard(client).Write(t.Context(), "fence", 1, op)))
		})
	}
}

// The stand-ins must not show: a guarded write does what a plain transaction does.
func TestGuardedWriteActsLikeAPlainOne(t *testing.T) {
	t.Parallel()
	for name, op := range etcdtest.GuardedOperations("data/", 1) {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			newClient := func() *clientv3.Client {
				f := shared(t)
				client := f.client()
				client.KV = namespace.NewKV(client.KV, f.prefix)
				must(t, errOf(client.Txn(ctx).Then(clientv3.OpPut("data/a", "old"), clientv3.OpPut("data/b", "old")).Commit()))
				return client
			}
			plain, guarded, ops := newClient(), newClient(), []clientv3.Op{op, clientv3.OpGet("data/", clientv3.WithPrefix())}
			want, err := plain.Txn(ctx).Then(ops...).Commit()
			must(t, err)
			guard := etcdbackend.NewGuard(guarded)
			got, err := guard.Write(ctx, "fence", 2, ops...)
			must(t, err)
			if got.Succeeded || got.Responses[0].GetResponsePut() == nil || summarize(got.Responses[1:]) != summarize(want.Responses) {
				t.Errorf("got %s, want the fence's put and then %s", summarize(got.Responses), summarize(want.Responses))
			}

			wantIs(t, errOf(guard.Write(ctx, "fence", 1, op, clientv3.OpPut("stale", ""))), locker.ErrStaleToken)
			changed, err := guarded.Get(ctx, "", clientv3.WithFromKey(), clientv3.WithMinModRev(got.Header.Revision+1))
			must(t, err)
			if len(changed.Kvs) > 0 || changed.Count != got.Responses[2].GetResponseRange().Count+1 {
				t.Errorf("a stale token has changed the data: %v", changed)
			}
		})
	}
}

// summarize describes responses without their revisions.
func summarize(responses []*pb.ResponseOp) (text string) {
	for _, r := range responses {
		switch {
		case r.GetResponseTxn() != nil:
			text += fmt.Sprintf("txn %v [%s]", r.GetResponseTxn().Succeeded, summarize(r.GetResponseTxn().Responses))
		case r.GetResponsePut() != nil:
			text += fmt.Sprintf("put after %q", r.GetResponsePut().GetPrevKv().GetValue())
		case r.GetResponseDeleteRange() != nil:
			text += fmt.Sprint("delete of ", r.GetResponseDeleteRange().Deleted, len(r.GetResponseDeleteRange().PrevKvs))
		default:
			text += "get"
			for _, kv := range r.GetResponseRange().Kvs {
				text += fmt.Sprintf(" %s=%s", kv.Key, kv.Value)
			}
		}
		text += "; "
	}
	return text
}

// By default, etcd allows 128 operations.
func TestStandInsLeaveRoomForLargeWrites(t *testing.T) {
	t.Parallel()
	f := shared(t)
	conditionalPut := func(key string) clientv3.Op {
		absent := clientv3.Compare(clientv3.CreateRevision(key), "=", 0)
		return clientv3.OpTxn([]clientv3.Cmp{absent}, []clientv3.Op{clientv3.OpPut(key, "")}, []clientv3.Op{clientv3.OpGet(key)})
	}
	for name, c := range map[string]struct {
		n  int
		op func(key string) clientv3.Op
	}{
		"puts":   {127, func(key string) clientv3.Op { return clientv3.OpPut(key, "") }},
		"gets":   {127, func(key string) clientv3.Op { return clientv3.OpGet(key) }},
		"nested": {125, conditionalPut},
	} {
		ops := make([]clientv3.Op, c.n)
		for i := range ops {
			ops[i] = c.op(fmt.Sprint(f.prefix, name, i))
		}
		if _, err := etcdbackend.NewGuard(f.admin).Write(t.Context(), f.prefix+"fence", 1, ops...); err != nil {
			t.Errorf("%d %s: %v", c.n, name, err)
		}
	}
}
