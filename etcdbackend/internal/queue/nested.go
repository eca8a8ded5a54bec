package queue

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Every member decides by itself whether to refuse a transaction, when it applies the log. It checks the
// user's permissions and the quota in both branches, whichever one runs. But it checks a nested transaction
// for permissions only from 3.5.28 and 3.6.9, and for the quota only from 3.5.33, 3.6.14 and 3.7.1. If one
// member refuses what another applies, as they could during an upgrade, their data diverges for good.
//
// So a write whose nested transactions need the permission to read, the permission to write, or space, must
// need the same at its top level. A get does not count there, because before 3.7 only the member that replies
// checks it. A condition does, and so does a delete that returns the previous value.

// sendTogether sends independent operations of one kind in one transaction.
func (s *Store) sendTogether(ctx context.Context, ops []clientv3.Op) (*clientv3.TxnResponse, error) {
	return s.send(s.kv.Txn(ctx).Then(ops...).Else(s.standIns(ops)...))
}

// standIns returns the operations that an old member checks in place of ops, if those are nested
// transactions. They never run, because they go into the Else of a transaction without conditions.
func (s *Store) standIns(ops []clientv3.Op) []clientv3.Op {
	if len(ops) == 0 || !ops[0].IsTxn() {
		return nil
	}
	_, then, _ := ops[0].Txn()
	if write := then[0]; write.IsDelete() { // a removal must work on a full database
		return []clientv3.Op{readAndWrite(string(write.KeyBytes()))}
	}
	// Neither key is ever stored. A join's own key would add to the bytes in its lane.
	return []clientv3.Op{readAndWrite(s.layout.markers("")), clientv3.OpPut(s.layout.queue(""), "")}
}

// readAndWrite returns an operation that needs both permissions on key, but no space.
func readAndWrite(key string) clientv3.Op { return clientv3.OpDelete(key, clientv3.WithPrevKV()) }
