// Package watch keeps etcd watches running across compaction, elections and expired auth tokens.
package watch

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"github.com/locker/locker/internal/pace"
)

// restartDelay is the pause before a failed watch is created again. It keeps the load low while a
// member refuses watches.
const restartDelay = 100 * time.Millisecond

// inspectionInterval is the pause before each inspection.
const inspectionInterval = time.Second

// Watcher creates watches on a shared stream.
type Watcher struct {
	client clientv3.Watcher
	stream atomic.Int64 // selects the stream: the client library has one per set of metadata
}

// New returns a Watcher on client.
func New(client clientv3.Watcher) *Watcher { return &Watcher{client: client} }

// A Handler processes a watch response. An error restarts the watch.
type Handler func(clientv3.WatchResponse) error

// Run watches key until ctx ends.
//
// The watch starts and restarts at the member's current revision, because etcd serves a watch that
// starts in the past only every 100 ms. Each start yields a response with Created set, and the
// handler must then check what it has missed.
func (w *Watcher) Run(ctx context.Context, key string, handle Handler, opts ...clientv3.OpOption) {
	opts = append(opts, clientv3.WithCreatedNotify())
	for ctx.Err() == nil {
		stream := w.stream.Load()
		tagged := metadata.AppendToOutgoingContext(ctx, "locker-stream", strconv.FormatInt(stream, 10))
		created := w.watch(tagged, key, handle, opts)
		if !created && ctx.Err() == nil {
			// A stream whose auth token has expired stays open but refuses new watches.
			w.stream.CompareAndSwap(stream, stream+1)
		}
		pace.Sleep(ctx, restartDelay)
	}
}

func (w *Watcher) watch(ctx context.Context, key string, handle Handler, opts []clientv3.OpOption) (created bool) {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	for resp := range w.client.Watch(ctx, key, opts...) {
		if resp.Err() != nil {
			break
		}
		created = true
		if handle(resp) != nil {
			break
		}
	}
	return created
}

// Signal is a wake-up that is remembered until it is received.
type Signal chan struct{}

// NewSignal returns a Signal that is not set.
func NewSignal() Signal { return make(Signal, 1) }

// Set never blocks.
func (s Signal) Set() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// Deletion sets deleted when key, which existed at the given revision, is deleted. It sets gap when
// the watch may have missed that. It watches in the background until ctx ends or stop is called.
func (w *Watcher) Deletion(ctx context.Context, key string, revision int64, deleted, gap Signal) (stop func()) {
	return w.DeletionWithInspections(ctx, key, revision, deleted, gap, nil)
}

// DeletionWithInspections is like Deletion, and calls inspect about once a second until the watch exists. That can
// take long, because the client library creates one watch per round trip. Inspect may be nil.
func (w *Watcher) DeletionWithInspections(
	ctx context.Context, key string, revision int64, deleted, gap Signal, inspect func(context.Context),
) (stop func()) {
	handle := func(_ context.Context, resp clientv3.WatchResponse) error {
		if resp.Created && resp.Header.Revision > revision {
			gap.Set()
		}
		for _, event := range resp.Events {
			// A member that lags can report the deletion of an earlier key of the same name.
			if event.Kv.ModRevision > revision {
				deleted.Set()
			}
		}
		return nil
	}
	return w.Deletions(ctx, key, handle, inspect)
}

// Deletions is like DeletionWithInspections, but passes each response to handle, as Run does. The context
// of handle ends when stop is called.
func (w *Watcher) Deletions(
	ctx context.Context, key string, handle func(context.Context, clientv3.WatchResponse) error,
	inspect func(context.Context), opts ...clientv3.OpOption,
) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	unwatched, stopInspecting := context.WithCancel(ctx)
	watched := func(resp clientv3.WatchResponse) error {
		stopInspecting()
		return handle(ctx, resp)
	}
	var running sync.WaitGroup
	if inspect != nil {
		running.Go(func() {
			for pace.Sleep(unwatched, inspectionInterval) {
				inspect(unwatched)
			}
		})
	}
	running.Go(func() { w.Run(ctx, key, watched, append(opts, clientv3.WithFilterPut())...) })
	return func() {
		cancel()
		running.Wait()
	}
}
