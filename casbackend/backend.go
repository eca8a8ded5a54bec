package casbackend

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// Options configures a Backend. The zero value is valid.
type Options struct {
	// Name identifies the backend in errors and Capabilities. The default is "cas".
	Name string
	// PollInterval is the longest pause between a waiter's reads. The default is 300 ms.
	PollInterval time.Duration
	// EarlyFree lists the events in which the store can lose a write that it has confirmed.
	EarlyFree locker.EarlyFree
	// Fencing is the worst event that tokens survive. Tokens are at least the store's time in
	// microseconds, so they survive a loss of data unless its clock is also set back.
	Fencing locker.Fencing
	// Logger receives a warning if unused records cannot be deleted. It may be nil.
	Logger *slog.Logger
}

// Backend is a [locker.Locker], [locker.Inspector], [locker.Lister] and [locker.Breaker] on a Store.
type Backend struct {
	store Store
	opts  Options
	gate  *backend.Gate

	finished backend.Finished // requests that must not be granted again
	released backend.Finished // leases that this Backend has released, or may have
	waiters  waiters
}

// New returns a Backend on store. If the store is a [Deleter], New deletes one batch of unused
// records, so that short-lived programs do their share, and continues in the background.
func New(ctx context.Context, store Store, opts Options) (*Backend, error) {
	opts.Name = cmp.Or(opts.Name, "cas")
	opts.PollInterval = cmp.Or(opts.PollInterval, 300*time.Millisecond)
	opts.Logger = cmp.Or(opts.Logger, slog.New(slog.DiscardHandler))
	switch {
	case store == nil:
		return nil, backend.Wrap(opts.Name, "open", "", errors.New("the store is nil"))
	case opts.PollInterval < time.Millisecond:
		return nil, backend.Wrap(opts.Name, "open", "", errors.New("the poll interval must be at least 1ms"))
	}
	b := &Backend{store: store, opts: opts, gate: backend.NewGate()}
	if deleter, ok := store.(Deleter); ok {
		b.collectBatch(ctx, deleter)
		b.gate.Go(func(ctx context.Context) { b.collect(ctx, deleter) })
	}
	return b, nil
}

// Capabilities implements [locker.Locker].
func (b *Backend) Capabilities() locker.Capabilities {
	_, watches := b.store.(Watcher)
	return locker.Capabilities{
		Backend:   b.opts.Name,
		MinTTL:    locker.MinTTL,
		Expiry:    b.opts.PollInterval,
		EarlyFree: b.opts.EarlyFree,
		Notifies:  watches,
		Fallback:  b.opts.PollInterval,
		Fencing:   b.opts.Fencing,
		Labels:    true,
	}
}

// Close implements [locker.Locker]. Locks that are still held are left to expire.
func (b *Backend) Close() error {
	first := b.gate.Close()
	b.gate.Wait()
	if closer, ok := b.store.(io.Closer); ok && first {
		_ = closer.Close() // a pool returns errors for connections that were already broken
	}
	return nil
}

// call runs the body of an exported method, so that Close can interrupt it, and wraps its error.
func (b *Backend) call(ctx context.Context, op, key string, f func(context.Context) error) error {
	ctx, leave, err := b.gate.Enter(ctx)
	if err == nil {
		defer leave()
		err = f(ctx)
		if deadline, ok := ctx.Deadline(); ok && !time.Now().Before(deadline) {
			<-ctx.Done() // a connection's deadline can pass just before the context's
		}
		err = backend.Interrupted(ctx, err)
	}
	return backend.Wrap(b.opts.Name, op, key, err)
}

// attemptTimeout limits a read and the write that is based on it. It frees a waiter from a dead
// connection. It is also shorter than retention, so no other holder's record can be both written and
// deleted during an attempt that succeeds.
const attemptTimeout = 10 * time.Second

var errTimeout = backend.Unavailable(errors.New("the store did not reply in time"))

// update reads the key and calls decide, which may write it. After a conflict it starts over.
func (b *Backend) update(ctx context.Context, key string, decide func(context.Context, Entry) error) error {
	for ctx.Err() == nil {
		if err := b.attempt(ctx, key, decide); !errors.Is(err, ErrConflict) {
			return err
		}
	}
	return ctx.Err()
}

func (b *Backend) attempt(ctx context.Context, key string, decide func(context.Context, Entry) error) error {
	return within(ctx, attemptTimeout, func(ctx context.Context) error {
		entry, err := b.store.Get(ctx, key)
		if err != nil {
			return err
		}
		if entry.Now.IsZero() || entry.Version != "" && entry.Written.IsZero() {
			return errors.New("the store did not set Entry.Now or Entry.Written")
		}
		return decide(ctx, entry)
	})
}

// within calls f with a timeout. It discards a late result, even a success.
func within(ctx context.Context, timeout time.Duration, f func(context.Context) error) error {
	deadline := time.Now().Add(timeout)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	if err := f(ctx); time.Now().Before(deadline) {
		return err
	}
	return errTimeout
}
