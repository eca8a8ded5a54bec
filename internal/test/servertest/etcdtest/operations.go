package etcdtest

import clientv3 "go.etcd.io/etcd/client/v3"

// GuardedOperations returns an operation of each kind that members could check differently. Their keys
// start with prefix, and some read at the given revision.
func GuardedOperations(prefix string, revision int64) map[string]clientv3.Op {
	a, b := prefix+"a", prefix+"b"
	nest := func(op clientv3.Op) clientv3.Op { return clientv3.OpTxn(nil, []clientv3.Op{op}, nil) }
	exists := clientv3.Compare(clientv3.CreateRevision(prefix), ">", 0).WithPrefix()
	ops := map[string]clientv3.Op{
		"condition":     clientv3.OpTxn([]clientv3.Cmp{exists}, nil, nil),
		"unused-branch": clientv3.OpTxn(nil, nil, []clientv3.Op{clientv3.OpPut(a, "new"), clientv3.OpGet(b)}),
	}
	for name, op := range map[string]clientv3.Op{
		"get":                  clientv3.OpGet(a),
		"range":                clientv3.OpGet(prefix, clientv3.WithPrefix()),
		"revision":             clientv3.OpGet(a, clientv3.WithRev(revision)),
		"put":                  clientv3.OpPut(a, "new"),
		"put-with-previous":    clientv3.OpPut(a, "new", clientv3.WithPrevKV()),
		"delete":               clientv3.OpDelete(prefix, clientv3.WithPrefix()),
		"delete-with-previous": clientv3.OpDelete(b, clientv3.WithPrevKV()),
	} {
		ops[name] = op
		ops["nested-"+name] = nest(op)
		ops["twice-nested-"+name] = nest(nest(op))
	}
	return ops
}
