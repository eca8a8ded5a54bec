package recipes

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/locker/locker"
)

// NamedLocks is for an interface whose Unlock takes only a name, or nothing. The work learns of a loss only
// through [NamedLocks.Held], so prefer [locker.Client.Do].
//
// Such an Unlock cannot tell which goroutine calls it. So each key also has a local mutex, which stays locked
// until Unlock, even if the lock is lost. Without it, the next goroutine would get the key after a loss, and
// the former holder's Unlock would release that goroutine's lock.
type NamedLocks struct {
	client *locker.Client

	mu   sync.Mutex
	keys map[string]*namedLock // only those in use
}

type namedLock struct {
	local chan struct{} // the mutex: full from Lock to Unlock

	// Guarded by NamedLocks.mu.
	users int          // the holder and the waiters
	lock  *locker.Lock // the holder's, or nil
}

// NewNamedLocks returns the locks of a Client. All goroutines of a process must share the result. If a key
// comes from a request, add a prefix to it, so that it cannot name one of your other locks.
// The Client's default options apply, so with WithMaxHold or WithoutHeartbeat a lock can end during the work.
func NewNamedLocks(client *locker.Client) *NamedLocks {
	return &NamedLocks{client: client, keys: make(map[string]*namedLock)}
}

// Lock waits for key until ctx is done or the server fails. The lock is then renewed until Unlock, whatever
// becomes of ctx. Give ctx a timeout, because no option limits the wait for the local mutex. If that wait
// ends first, the error also matches [locker.ErrHeld].
func (n *NamedLocks) Lock(ctx context.Context, key string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	named := n.use(key)
	select {
	case named.local <- struct{}{}:
		return n.acquire(ctx, key, named)
	case <-ctx.Done():
		n.leave(key, named)
		return fmt.Errorf("%w: %w", &locker.HeldError{Key: strings.Clone(key)}, ctx.Err())
	}
}

// TryLock is like Lock, but does not wait. Its error matches [locker.ErrHeld] if another process holds key,
// or if another goroutine holds it or waits for it.
func (n *NamedLocks) TryLock(ctx context.Context, key string) error {
	named := n.use(key)
	select {
	case named.local <- struct{}{}:
		return n.acquire(ctx, key, named, locker.WithNoWait())
	default:
		n.leave(key, named)
		return &locker.HeldError{Key: strings.Clone(key)}
	}
}

// acquire asks the server for a key whose local mutex the caller has locked. It unlocks that if it fails.
func (n *NamedLocks) acquire(ctx context.Context, key string, named *namedLock, opts ...locker.Option) error {
	lock, err := n.client.Acquire(ctx, key, opts...)
	if err != nil {
		<-named.local
		n.leave(key, named)
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	named.lock = lock
	return nil
}

// Held returns the lock of key between Lock and Unlock, even after a loss, and otherwise nil. If the interface
// has a method that runs before each step of the work, return the lock's Err from it.
func (n *NamedLocks) Held(key string) *locker.Lock {
	n.mu.Lock()
	defer n.mu.Unlock()
	if named := n.keys[key]; named != nil {
		return named.lock
	}
	return nil
}

// Unlock releases key. Call it once for each Lock or TryLock that has returned nil. Its error matches
// [locker.ErrLost] if another process may have had the key meanwhile. It does nothing if no goroutine here
// holds the key.
func (n *NamedLocks) Unlock(ctx context.Context, key string) error {
	n.mu.Lock()
	named := n.keys[key]
	if named == nil || named.lock == nil {
		n.mu.Unlock()
		return nil
	}
	lock := named.lock
	named.lock = nil
	n.mu.Unlock()

	err := lock.Release(ctx)
	<-named.local
	n.leave(key, named)
	return err
}

func (n *NamedLocks) use(key string) *namedLock {
	n.mu.Lock()
	defer n.mu.Unlock()
	named := n.keys[key]
	if named == nil {
		named = &namedLock{local: make(chan struct{}, 1)}
		n.keys[strings.Clone(key)] = named // some frameworks reuse the memory of a request's strings
	}
	named.users++
	return named
}

func (n *NamedLocks) leave(key string, named *namedLock) {
	n.mu.Lock()
	defer n.mu.Unlock()
	named.users--
	if named.users == 0 {
		delete(n.keys, key)
	}
}

// Locker returns the lock of one key. Its methods cannot return an error, so they log it, and Lock then
// tries again. So Lock never returns for an invalid key, or once the Client has shut down.
func (n *NamedLocks) Locker(key string) sync.Locker { return keyLocker{n, strings.Clone(key)} }

type keyLocker struct {
	locks *NamedLocks
	key   string
}

func (l keyLocker) Lock() {
	for retry := time.Tick(time.Second); ; <-retry {
		err := l.locks.Lock(context.Background(), l.key)
		if err == nil {
			return
		}
		slog.Error("could not lock", "key", l.key, "error", err)
	}
}

func (l keyLocker) Unlock() {
	if err := l.locks.Unlock(context.Background(), l.key); err != nil {
		slog.Error("could not unlock", "key", l.key, "error", err)
	}
}
