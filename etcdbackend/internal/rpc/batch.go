package rpc

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// maxBatch is half of etcd's default --max-txn-ops, which leaves room for nested operations.
const maxBatch = 64

// Batcher merges concurrent, independent operations into one transaction. A batch never waits for
// an earlier one, so a member that hangs delays only the operations that were sent to it.
type Batcher struct {
	KV     clientv3.KV
	Gate   *backend.Gate
	Direct int32         // up to this many concurrent callers are served without batching
	Window time.Duration // how long a batch collects operations

	callers atomic.Int32
	mu      sync.Mutex
	open    *batch // the batch that is collecting, or nil
}

// Reply is the outcome of one operation.
type Reply struct {
	*pb.ResponseOp
	Term uint64 // the Raft term of the member that replied
}

type batch struct {
	cancel context.CancelFunc
	done   chan struct{}

	// Guarded by Batcher.mu.
	calls   []*call
	waiting int
}

type call struct {
	op        clientv3.Op
	abandoned bool // guarded by Batcher.mu
	result[Reply]
}

// Do sends op once.
func (b *Batcher) Do(ctx context.Context, op clientv3.Op) (Reply, error) {
	c := &call{op: op}
	defer b.callers.Add(-1)
	if b.callers.Add(1) <= b.Direct {
		b.send(ctx, []*call{c})
		return c.reply, c.err
	}
	joined, err := b.join(c)
	if err != nil {
		return Reply{}, err
	}
	select {
	case <-joined.done:
		return c.reply, c.err
	case <-ctx.Done():
		b.abandon(joined, c)
		return Reply{}, ctx.Err()
	}
}

// join adds c to the open batch, and starts one if needed.
func (b *Batcher) join(c *call) (*batch, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open == nil || len(b.open.calls) == maxBatch || b.open.waiting == 0 {
		ctx, cancel := context.WithCancel(b.Gate.Context())
		next := &batch{cancel: cancel, done: make(chan struct{})}
		if !b.Gate.Go(func(context.Context) { b.run(ctx, next) }) {
			cancel()
			return nil, locker.ErrClosed
		}
		b.open = next
	}
	b.open.calls = append(b.open.calls, c)
	b.open.waiting++
	return b.open, nil
}

// abandon keeps c from being sent, and cancels its batch if no other caller waits for it.
func (b *Batcher) abandon(joined *batch, c *call) {
	b.mu.Lock()
	defer b.mu.Unlock()
	c.abandoned = true
	if joined.waiting--; joined.waiting == 0 {
		joined.cancel()
	}
}

func (b *Batcher) run(ctx context.Context, next *batch) {
	defer close(next.done)
	defer next.cancel()
	Sleep(ctx, b.Window)
	b.mu.Lock()
	if b.open == next {
		b.open = nil
	}
	calls := slices.DeleteFunc(next.calls, func(c *call) bool { return c.abandoned })
	b.mu.Unlock()
	if len(calls) > 0 {
		b.send(ctx, calls)
	}
}

// send commits the calls' operations and stores their results.
func (b *Batcher) send(ctx context.Context, calls []*call) {
	ops := make([]clientv3.Op, len(calls))
	for i, c := range calls {
		ops[i] = c.op
	}
	resp, err := b.KV.Txn(ctx).Then(ops...).Commit()
	for i, c := range calls {
		if c.err = err; err == nil {
			c.reply = Reply{resp.Responses[i], resp.Header.RaftTerm}
		}
	}
}
