package recipes

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
)

// A RenewedLock is for a caller that renews by itself, as client-go's elector does. The work learns of a loss
// only through [RenewedLock.Lock], so prefer [locker.Client.Do] or [locker.Client.Lead].
//
// It has no heartbeat, and each Renew asks the server. Such a caller takes a success to mean a whole new TTL.
// If Renew only reported that the heartbeat has kept the lock so far, the caller would outlast it in an outage.
type RenewedLock struct {
	client *locker.Client
	opts   []locker.Option

	lock atomic.Pointer[locker.Lock] // replaced under mu

	mu       sync.Mutex // held during a request
	ttl      time.Duration
	detached locker.Ticket // set if a change of the TTL has failed halfway
}

// AcquireRenewed is like [locker.Client.Acquire], but the lock expires after ttl unless it is renewed.
func AcquireRenewed(ctx context.Context, client *locker.Client, key string, ttl time.Duration, opts ...locker.Option) (*RenewedLock, error) {
	l := &RenewedLock{client: client, opts: slices.Clone(opts), ttl: ttl}
	lock, err := client.Acquire(ctx, key, l.options(ttl)...)
	if err != nil {
		return nil, err
	}
	l.lock.Store(lock)
	return l, nil
}

// Lock returns the current lock. Cancel an elector when the lock's context ends, or it leads on after a loss,
// until its own deadline. A Renew with a new TTL replaces the lock, and so ends that context too.
// Until that Renew returns, Lock returns the ended lock.
func (l *RenewedLock) Lock() *locker.Lock { return l.lock.Load() }

func (l *RenewedLock) options(ttl time.Duration) []locker.Option {
	return slices.Concat(l.opts, []locker.Option{locker.WithoutHeartbeat(), locker.WithTTL(ttl)})
}

// Renew keeps the lock for ttl, counted from the start of the call, less the Client's margin. If the error
// matches [locker.ErrLost], the lock is gone. After any other, it keeps its previous deadline.
//
// A new ttl needs a backend with handover, and starts a maximum hold anew. It loses the lock in an outage,
// during Shutdown, and if it does not suit the other options. Such a call can also outlast ctx.
func (l *RenewedLock) Renew(ctx context.Context, ttl time.Duration) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if ttl == l.ttl {
		return l.Lock().Extend(ctx)
	}
	err := l.changeTTL(ctx, ttl)
	if err != nil && l.Lock().Err() != nil {
		return fmt.Errorf("%w: %w", locker.ErrLost, err)
	}
	return err
}

// changeTTL hands the lock over to itself. The key is never free, and the token stays the same.
func (l *RenewedLock) changeTTL(ctx context.Context, ttl time.Duration) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if ttl < locker.MinTTL || ttl > locker.MaxTTL {
		return fmt.Errorf("invalid TTL %v", ttl)
	}
	ticket, err := l.Lock().Detach(ctx, l.ttl) // if Attach fails, the key is kept as after any other renewal
	if err != nil {
		return err
	}
	// Attach does not inherit the lock's options. To give up here would lose the lock.
	lock, err := l.client.Attach(context.WithoutCancel(ctx), ticket, l.options(ttl)...)
	if err != nil {
		l.detached = ticket
		return err
	}
	l.lock.Store(lock)
	l.ttl = ttl
	return nil
}

// Release frees the key. After an error, the key is free once the TTL has passed.
func (l *RenewedLock) Release(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.detached != "" {
		// Like Lock.Release, this must work after ctx is canceled.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		return l.client.Break(ctx, l.detached.Key(), l.detached.Token())
	}
	return l.Lock().Release(ctx)
}
