package filebackend

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

var (
	_ locker.Locker    = (*Backend)(nil)
	_ locker.Inspector = (*Backend)(nil)
	_ locker.Lister    = (*Backend)(nil)
	_ locker.Breaker   = (*Backend)(nil)
)

const name = "file"

// Backend is a [locker.Locker] that stores locks in a directory. It is safe for concurrent use.
type Backend struct {
	dir      *directory
	subs     *subscriptions
	sweeper  sweeper
	gate     *backend.Gate
	finished backend.Finished // in memory, because only its own process can deliver a request late
	granted  unexpired
	close    func() error
}

// New returns a Backend for the directory at path. An empty path selects the user's default
// directory. Processes that use the same directory exclude each other.
//
// If the directory is missing, the first Acquire creates it. Its parent must exist.
func New(ctx context.Context, path string) (*Backend, error) {
	if err := ctx.Err(); err != nil {
		return nil, wrap("open", "", err)
	}
	dir, err := openDirectory(strings.Clone(path))
	if err != nil {
		return nil, wrap("open", "", err)
	}
	b := &Backend{dir: dir, subs: newSubscriptions(dir), sweeper: sweeper{dir: dir}, gate: backend.NewGate()}
	b.close = sync.OnceValue(func() error {
		b.gate.Close()
		b.gate.Wait()
		b.subs.close()
		return dir.close()
	})
	return b, nil
}

// Capabilities implements [locker.Locker]. Fallback is zero because a stopped waiter is granted the
// lock like any other, and then delays the queue for its whole TTL.
func (b *Backend) Capabilities() locker.Capabilities {
	return locker.Capabilities{
		Backend:     name,
		MinTTL:      locker.MinTTL,
		Expiry:      50 * time.Millisecond, // see waiter.delay
		EarlyFree:   0,                     // a reboot ends the holders too
		Fair:        true,
		Notifies:    true,
		Fencing:     locker.FencingCrash,
		ReportsLoss: true,
		Labels:      true,
		Shared:      true,
	}
}

// Close implements [locker.Locker]. Locks that are still held are left to expire.
func (b *Backend) Close() error { return b.close() }

// call runs f with a context that Close cancels, and wraps its error.
func (b *Backend) call(ctx context.Context, op, key string, f func(context.Context) error) error {
	ctx, leave, err := b.gate.Enter(ctx)
	if err == nil {
		defer leave()
		if err = f(ctx); errors.Is(err, context.Canceled) {
			err = backend.Interrupted(ctx, err)
		}
	}
	if errors.Is(err, locker.ErrClosed) {
		return locker.ErrClosed
	}
	return wrap(op, key, err)
}

// leaseState is the State of a [locker.Lease].
type leaseState struct {
	owner    *Backend
	released atomic.Bool
}

// stateOf returns the state of a lease that b granted.
func (b *Backend) stateOf(lease locker.Lease) (*leaseState, error) {
	if s, ok := lease.State.(*leaseState); ok && s.owner == b {
		return s, nil
	}
	return nil, errors.New("the lease was granted by another Locker")
}
