package queue

import (
	"context"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Every member decides by itself whether to refuse a transaction, when it applies the log. If one member
// refuses what another applies, their data diverges for good. Members check the user's permissions and the
// quota in both branches, whichever one runs, but they do not all check the same operations:
//
//   - Before 3.7, only the member that replies checks a top-level get, for its permission and its revision.
//   - A nested transaction is checked for permissions only from 3.5.28 and 3.6.9, and for the quota only from
//     3.5.33, 3.6.14 and 3.7.1.
//   - Early patch releases of 3.5 and 3.6 let a put return the previous value without the permission to read.
//
// So whatever a write needs, it must also need for something that every member checks. At the top level, those
// are a condition, a delete, and a put apart from its previous value. The revision of a get is checked by all
// if the get is nested. The functions in this file add such stand-ins.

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

// WriteUnless runs a caller's operations after put, unless the condition holds. In that case the reply has
// Succeeded set. Otherwise it has one response for put, and one for each operation.
func WriteUnless(txn clientv3.Txn, condition clientv3.Cmp, put clientv3.Op, ops []clientv3.Op) (*clientv3.TxnResponse, error) {
	var need needs
	need.add(ops)
	all := append([]clientv3.Op{put}, ops...)
	mustNest := slices.ContainsFunc(ops, func(op clientv3.Op) bool { return op.IsTxn() || op.Rev() != 0 })
	if !mustNest {
		return txn.If(need.conditionsAfter(condition)...).Else(all...).Commit()
	}

	// The stand-ins for nested writes need a branch that never runs, so the condition moves down. Each
	// operation gets a copy, because etcd's limit on operations adds up the longest list of each level.
	// The copies agree: etcd tests all conditions before the first write.
	for i, op := range all {
		all[i] = clientv3.OpTxn([]clientv3.Cmp{condition}, nil, []clientv3.Op{op})
	}
	standIns := append([]clientv3.Op{put}, need.deletes()...)
	resp, err := txn.If(need.conditionsAfter(never(string(put.KeyBytes())))...).Then(standIns...).Else(all...).Commit()
	if err != nil {
		return nil, err
	}
	if resp.Succeeded = nestedSucceeded(resp); !resp.Succeeded {
		for i, wrapped := range resp.Responses {
			resp.Responses[i] = wrapped.GetResponseTxn().GetResponses()[0]
		}
	}
	return resp, nil
}

// needs lists the keys on which operations need a permission. A span without an end is a single key.
type needs struct{ read, write []span }

// add includes ops, and both branches of their nested transactions.
func (n *needs) add(ops []clientv3.Op) {
	for _, op := range ops {
		keys := span{string(op.KeyBytes()), string(op.RangeBytes())}
		if op.IsGet() || op.IsPrevKV() {
			n.read = appendNew(n.read, keys)
		}
		if op.IsPut() || op.IsDelete() {
			n.write = appendNew(n.write, keys)
		}
		conditions, then, otherwise := op.Txn() // all empty unless op is a transaction
		for _, c := range conditions {
			n.read = appendNew(n.read, span{string(c.KeyBytes()), string(c.GetCompare().GetRangeEnd())})
		}
		n.add(then)
		n.add(otherwise)
	}
}

func appendNew(spans []span, s span) []span {
	if slices.Contains(spans, s) {
		return spans
	}
	return append(spans, s)
}

// conditionsAfter returns first, and then a stand-in for each read. Those are always true, and etcd reads
// their keys only if first is true too.
func (n *needs) conditionsAfter(first clientv3.Cmp) []clientv3.Cmp {
	conditions := []clientv3.Cmp{first}
	for _, keys := range n.read {
		conditions = append(conditions, clientv3.Compare(clientv3.CreateRevision(keys.from), ">", -1).WithRange(keys.end))
	}
	return conditions
}

// deletes returns a stand-in for each write. Unlike puts, deletes may overlap each other.
func (n *needs) deletes() (ops []clientv3.Op) {
	for _, keys := range n.write {
		ops = append(ops, clientv3.OpDelete(keys.from, clientv3.WithRange(keys.end)))
	}
	return ops
}

// never returns a condition that is false, whether or not key exists.
func never(key string) clientv3.Cmp { return clientv3.Compare(clientv3.CreateRevision(key), "=", -1) }
