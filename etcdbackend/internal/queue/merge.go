package queue

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker/etcdbackend/internal/rpc"
)

// operation is one of the independent operations of a merged transaction.
type operation struct {
	key string // the only one that op touches
	op  clientv3.Op
}

// reply is the reply to one operation.
type reply struct {
	*pb.ResponseOp
	term uint64
	err  error // of this operation alone
}

// mergedReads reads keys in one transaction. It needs no values, but etcd 3.7 omits the lease from a
// read of keys only, and the lease shows whether an entry has been transferred.
func (s *Store) mergedReads(ctx context.Context, keys []string) ([]reply, error) {
	ops := make([]operation, len(keys))
	for i, key := range keys {
		ops[i] = operation{key, clientv3.OpGet(key)}
	}
	return s.merged(ctx, ops)
}

// merged sends independent operations in one transaction.
//
// etcd refuses a whole transaction if the user may not access one of its keys. So merged then
// searches for such keys, and for a while sends them in a transaction of their own. That way the
// search is not repeated with every renewal.
func (s *Store) merged(ctx context.Context, ops []operation) ([]reply, error) {
	m := merger{store: s, ops: ops, replies: make([]reply, len(ops))}
	var allowed, denied []int
	for i, o := range ops {
		if s.denied.Has(o.key) {
			denied = append(denied, i)
		} else {
			allowed = append(allowed, i)
		}
	}
	switch err := m.send(ctx, allowed); {
	case isDenied(err):
		rpc.CopyOf(ctx).Responding() // the search takes a while, but needs no second copy
		m.search(ctx, allowed, err)
	case err != nil:
		return nil, err
	}
	m.fail(denied, m.send(ctx, denied))
	return m.replies, nil
}

// merger collects the replies to operations. Its methods take indexes into ops and replies.
type merger struct {
	store   *Store
	ops     []operation
	replies []reply
}

// send sends some of the operations in one transaction.
func (m *merger) send(ctx context.Context, indexes []int) error {
	if len(indexes) == 0 {
		return nil
	}
	ops := make([]clientv3.Op, len(indexes))
	for n, i := range indexes {
		ops[n] = m.ops[i].op
	}
	resp, err := m.store.sendTogether(ctx, ops)
	if err != nil {
		return err
	}
	for n, i := range indexes {
		m.replies[i] = reply{ResponseOp: resp.Responses[n], term: resp.Header.RaftTerm}
	}
	return nil
}

// search sends each half of the operations that the server has denied together, and so on.
func (m *merger) search(ctx context.Context, indexes []int, denial error) {
	if len(indexes) == 1 {
		m.store.denied.Add(m.ops[indexes[0]].key)
		m.fail(indexes, denial)
		return
	}
	middle := len(indexes) / 2
	for _, half := range [][]int{indexes[:middle], indexes[middle:]} {
		if err := m.send(ctx, half); isDenied(err) {
			m.search(ctx, half, err)
		} else {
			m.fail(half, err)
		}
	}
}

// fail makes err, which may be nil, the error of the operations.
func (m *merger) fail(indexes []int, err error) {
	for _, i := range indexes {
		m.replies[i].err = rpc.Classify(rpctypes.Error(err))
	}
}

func isDenied(err error) bool { return errors.Is(rpctypes.Error(err), rpctypes.ErrPermissionDenied) }
