package membackend

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// Backend is a [locker.Locker] that keeps its locks in a [Store].
type Backend struct {
	store  *Store
	close  sync.Once
	closed chan struct{}
}

var (
	_ locker.Locker    = (*Backend)(nil)
	_ locker.Inspector = (*Backend)(nil)
	_ locker.Lister    = (*Backend)(nil)
	_ locker.Breaker   = (*Backend)(nil)
)

// New returns a Backend with a new Store.
func New() *Backend { return NewStore().Locker() }

// Locker returns a new Backend that uses s.
func (s *Store) Locker() *Backend { return &Backend{store: s, closed: make(chan struct{})} }

// Store returns the Store that b uses.
func (b *Backend) Store() *Store { return b.store }

// Capabilities implements [locker.Locker].
func (b *Backend) Capabilities() locker.Capabilities {
	return locker.Capabilities{
		Backend: "memory", MinTTL: locker.MinTTL, Granularity: 1,
		Fair: true, Notifies: true, ReportsLoss: true, Labels: true, Shared: true,
		Fencing: locker.FencingVolatile,
	}
}

// Close implements [locker.Locker].
func (b *Backend) Close() error {
	b.close.Do(func() { close(b.closed) })
	return nil
}

func (b *Backend) ready(ctx context.Context) error {
	select {
	case <-b.closed:
		return locker.ErrClosed
	default:
		return cmp.Or(ctx.Err(), b.store.available())
	}
}

var errForeignLease = errors.New("the lease was not granted by this store")

// own rejects a lease from another store. A withdrawal has no State, and is always accepted.
func (b *Backend) own(lease locker.Lease) error {
	if backend.IsWithdrawal(lease) {
		return nil
	}
	if g, ok := lease.State.(*grant); !ok || g.store != b.store {
		return errForeignLease
	}
	return nil
}

func failed(op, key string, err error) error { return backend.Wrap("memory", op, key, err) }
