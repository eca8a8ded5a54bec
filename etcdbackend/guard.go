package etcdbackend

import (
	"context"
	"errors"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/queue"
	"github.com/locker/locker/etcdbackend/internal/rpc"
)

// Guard fences writes to etcd. It stores the highest token that has written, and refuses writes with
// a lower one. This protects the data from a writer that has lost its lock and does not know yet.
//
// All tokens for one fence must come from the same lock. The data can be in another cluster.
type Guard struct{ client *clientv3.Client }

// NewGuard returns a Guard for the data that client reaches.
func NewGuard(client *clientv3.Client) *Guard { return &Guard{client: client} }

// Write applies writes in one transaction, unless a higher token has written before. In that case it
// changes nothing and returns [locker.ErrStaleToken]. A token can write any number of times.
//
// The key fence stores the highest token, so all writers of the same data must use the same fence.
// For a read-modify-write, also read through Write, with [clientv3.OpGet], so that no lower token
// can write in between. The results of the operations start at Responses[1].
//
// If there is a [clientv3.OpTxn], the distinct keys of the whole call and the operations of its longest
// OpTxn must together stay below the server's --max-txn-ops. The user needs the permission for every
// operation, even in a branch that does not run.
func (g *Guard) Write(ctx context.Context, fence string, token uint64, writes ...clientv3.Op) (*clientv3.TxnResponse, error) {
	if token == 0 {
		return nil, wrap(ctx, "guard", fence, errors.New("invalid token 0"))
	}
	text := fmt.Sprintf("%020d", token)                         // padded, because etcd compares values as bytes
	stale := clientv3.Compare(clientv3.Value(fence), ">", text) // false if the fence does not exist
	resp, err := queue.WriteUnless(g.client.Txn(ctx), stale, clientv3.OpPut(fence, text), writes)
	if err != nil {
		return nil, wrap(ctx, "guard", fence, rpc.Classify(err))
	}
	if resp.Succeeded {
		return nil, fmt.Errorf("%w: %q was written with a greater token than %d", locker.ErrStaleToken, fence, token)
	}
	return resp, nil
}
