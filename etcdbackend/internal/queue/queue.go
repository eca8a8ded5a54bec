package queue

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker/etcdbackend/internal/rpc"
	"github.com/locker/locker/internal/backend"
)

// ErrGone means that an entry or its lease no longer exists.
var ErrGone = errors.New("the request lost its place in the queue: it expired or was removed")

// Store reads and changes the queues under one prefix. Its methods retry through short outages.
type Store struct {
	kv     clientv3.KV
	conn   *rpc.Conn
	layout layout

	// Joins are never batched: two entries created in one revision would both be first.
	checks, removals rpc.Batcher
}

// NewStore returns a Store whose background work ends when gate closes.
func NewStore(kv clientv3.KV, conn *rpc.Conn, gate *backend.Gate, prefix string) *Store {
	return &Store{
		kv: kv, conn: conn, layout: layout(prefix),
		checks:   rpc.Batcher{KV: kv, Gate: gate, Direct: 1, Window: 20 * time.Millisecond},
		removals: rpc.Batcher{KV: kv, Gate: gate, Direct: 8, Window: time.Millisecond},
	}
}

// Ticket is an entry of this process. Only Check may be called on it concurrently.
type Ticket struct {
	Entry
	joins, removals atomic.Int32 // the copies of each write that were sent
}

// NewTicket returns a ticket that has not joined its queue yet.
func (s *Store) NewTicket(lock string, lease clientv3.LeaseID, value Value) *Ticket {
	return &Ticket{Entry: Entry{Value: value, Lock: lock, Key: s.layout.entry(lock, lease), Lease: lease}}
}

// JoinRepeated reports whether Join was sent more than once. A delayed copy can then create the
// entry again for as long as its lease exists.
func (t *Ticket) JoinRepeated() bool { return t.joins.Load() > 1 }

// RemoveRepeated reports whether Remove was sent more than once. An unanswered copy may then have
// deleted the entry.
func (t *Ticket) RemoveRepeated() bool { return t.removals.Load() > 1 }

// Position is where a ticket stood at one revision.
type Position struct {
	Ahead    string // the key to wait for, or "" if the ticket is first
	Holder   string // the label of the first entry, unless that is the ticket
	Revision int64
	Term     uint64 // the Raft term of the reply
}

// First reports whether the ticket holds the lock.
func (p Position) First() bool { return p.Ahead == "" }

// Join appends t to its queue, unless it is already there, and sets t.Revision. With onlyIfFree it
// joins only an empty queue.
func (s *Store) Join(ctx context.Context, t *Ticket, onlyIfFree bool) (Position, error) {
	queue, put := s.layout.queue(t.Lock), t.put()
	first := clientv3.OpGet(queue, clientv3.WithFirstCreate()...)
	busy := first
	if !onlyIfFree {
		last := clientv3.OpGet(queue, clientv3.WithLastCreate()...)
		all := clientv3.OpGet(queue, clientv3.WithPrefix(),
			clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
		busy = clientv3.OpTxn([]clientv3.Cmp{absent(t.Key)}, []clientv3.Op{first, last, put}, []clientv3.Op{all})
	}
	resp, err := s.commit(ctx, func(txn clientv3.Txn) clientv3.Txn {
		t.joins.Add(1)
		return txn.If(absent(queue).WithPrefix()).Then(put).Else(busy)
	})
	if err != nil {
		return Position{}, err
	}
	if nested := resp.Responses[0].GetResponseTxn(); resp.Succeeded || nested.GetSucceeded() {
		t.Revision = resp.Header.Revision
	}
	ahead := keysRead(resp.Responses...)
	for i, kv := range ahead {
		if string(kv.Key) == t.Key { // an earlier copy has created it
			t.Revision, ahead = kv.CreateRevision, ahead[:i]
			break
		}
	}
	return s.position(resp, ahead), nil
}

// Promote returns the position of a waiting ticket, or [ErrGone]. If the ticket is first, Promote
// also records the time of the grant in its entry.
func (s *Store) Promote(ctx context.Context, t *Ticket) (Position, error) {
	queue := s.layout.queue(t.Lock)
	noneOlder := clientv3.Compare(clientv3.CreateRevision(queue), ">", t.Revision-1).WithPrefix()
	own := clientv3.OpGet(t.Key, clientv3.WithKeysOnly())
	first := clientv3.OpGet(queue, clientv3.WithFirstCreate()...)
	previous := clientv3.OpGet(queue, append(clientv3.WithLastCreate(), clientv3.WithMaxCreateRev(t.Revision-1))...)
	resp, err := s.commit(ctx, func(txn clientv3.Txn) clientv3.Txn {
		return txn.If(t.exists(), noneOlder).Then(t.put()).Else(own, first, previous)
	})
	switch {
	case err != nil:
		return Position{}, err
	case resp.Succeeded:
		return s.position(resp, nil), nil
	case !t.in(keysRead(resp.Responses[0])):
		return Position{}, ErrGone
	}
	return s.position(resp, keysRead(resp.Responses[1:]...)), nil
}

// position describes a ticket, given at least the first and the last of the entries ahead of it.
func (s *Store) position(resp *clientv3.TxnResponse, ahead []*mvccpb.KeyValue) Position {
	p := Position{Revision: resp.Header.Revision, Term: resp.Header.RaftTerm}
	if len(ahead) > 0 {
		p.Holder, p.Ahead = s.layout.decode(ahead[0]).Holder, string(ahead[len(ahead)-1].Key)
	}
	return p
}

// Check reads t's entry through a majority. It returns the Raft term of the reply, or [ErrGone].
func (s *Store) Check(ctx context.Context, t *Ticket) (term uint64, err error) {
	reply, err := rpc.Do(ctx, s.conn, func(ctx context.Context) (rpc.Reply, error) {
		return s.checks.Do(ctx, clientv3.OpGet(t.Key, clientv3.WithKeysOnly()))
	})
	if err == nil && !t.in(keysRead(reply.ResponseOp)) {
		err = ErrGone
	}
	return reply.Term, err
}

// Remove deletes t's entry and reports whether it was there. A delayed copy has no effect.
func (s *Store) Remove(ctx context.Context, t *Ticket) (removed bool, err error) {
	remove := clientv3.OpTxn([]clientv3.Cmp{t.exists()}, []clientv3.Op{clientv3.OpDelete(t.Key)}, nil)
	reply, err := rpc.Do(ctx, s.conn, func(ctx context.Context) (rpc.Reply, error) {
		t.removals.Add(1)
		return s.removals.Do(ctx, remove)
	})
	return reply.GetResponseTxn().GetSucceeded(), err
}

// commit runs a transaction, and calls build for each copy that it sends.
func (s *Store) commit(ctx context.Context, build func(clientv3.Txn) clientv3.Txn) (*clientv3.TxnResponse, error) {
	resp, err := rpc.Do(ctx, s.conn, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return build(s.kv.Txn(ctx)).Commit()
	})
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return nil, ErrGone
	}
	return resp, err
}

func absent(key string) clientv3.Cmp { return clientv3.Compare(clientv3.CreateRevision(key), "=", 0) }

// keysRead concatenates the results of all reads, including those in nested transactions.
func keysRead(ops ...*pb.ResponseOp) (kvs []*mvccpb.KeyValue) {
	for _, op := range ops {
		kvs = append(kvs, op.GetResponseRange().GetKvs()...)
		kvs = append(kvs, keysRead(op.GetResponseTxn().GetResponses()...)...)
	}
	return kvs
}
