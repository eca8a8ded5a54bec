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
// So a transaction that reads, deletes or puts inside a nested one must also do so at its top level. A
// condition counts as a read, and a put as a delete too.

// sendTogether sends independent operations of one kind in one transaction.
func (s *Store) sendTogether(ctx context.Context, ops []clientv3.Op) (*clientv3.TxnResponse, error) {
	return s.send(s.kv.Txn(ctx).Then(ops...).Else(s.standIns(ops)...))
}

// standIns returns a read and a write that an old member checks in place of ops, if those are nested
// transactions. They never run, because they go into the Else of a transaction without conditions.
func (s *Store) standIns(ops []clientv3.Op) []clientv3.Op {
	if len(ops) == 0 || !ops[0].IsTxn() {
		return nil
	}
	_, then, _ := ops[0].Txn()
	write := then[0] // a removal stands in for itself, because a put would fail on a full database
	if write.IsPut() {
		write = clientv3.OpPut(s.layout.queue(""), "") // a join's own put would add to the bytes in its lane
	}
	return []clientv3.Op{clientv3.OpGet(string(write.KeyBytes())), write}
}
