package queue

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Successor returns the entry that e becomes after a [Store.Move] to the given lease.
func (s *Store) Successor(e Entry, lease clientv3.LeaseID, value Value) *OwnEntry {
	e.Value = value
	e.Lease = lease
	return &OwnEntry{Entry: e}
}

// Move rewrites e as its successor o. It returns [ErrGone] if e has left or moved elsewhere. A delayed
// copy has no effect.
func (s *Store) Move(ctx context.Context, e Entry, o *OwnEntry) error {
	return s.move(ctx, e, o, o.put())
}

// Relocate is like Move, but changes only the lease. So the entry keeps the time of its grant.
func (s *Store) Relocate(ctx context.Context, e Entry, to clientv3.LeaseID) error {
	attach := clientv3.OpPut(e.Key, "", clientv3.WithIgnoreValue(), clientv3.WithLease(to))
	return s.move(ctx, e, s.Successor(e, to, e.Value), attach)
}

// Seize is like Move, but also leaves a break marker for e's holder, as Break does. It returns [ErrGone] once
// the lease window has ended, because etcd refuses a transaction that puts a key on a missing lease.
func (s *Store) Seize(ctx context.Context, e Entry, o *OwnEntry, window clientv3.LeaseID) error {
	marker := clientv3.OpPut(s.layout.markers(e.Owner)+e.ID, "", clientv3.WithLease(e.Lease))
	inTime := clientv3.OpPut(s.layout.markers(o.Owner), "", clientv3.WithLease(window)) // a marker for no request
	return s.move(ctx, e, o, o.put(), marker, inTime)
}

func (s *Store) move(ctx context.Context, e Entry, o *OwnEntry, writes ...clientv3.Op) error {
	moved := clientv3.OpTxn(o.exists(), nil, nil)
	resp, _, err := s.commit(ctx, s.conn.Writes, func(txn clientv3.Txn) clientv3.Txn {
		return txn.If(e.exists()...).Then(writes...).Else(moved)
	})
	if err != nil {
		return err
	}
	if resp.Succeeded || nestedSucceeded(resp) { // this copy has moved it, or an earlier one
		return nil
	}
	return ErrGone
}
