package casbackend

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/locker/locker"
)

// jitter shortens d by up to a quarter, so that clients do not poll in step.
func jitter(d time.Duration) time.Duration { return d - rand.N(d/4+1) }

func sleep(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-ctx.Done()
}

// A Backend that takes a key back as soon as it has released it would starve processes that poll.
// So time is divided into turns, and at the end of each it leaves the key free for one poll.
// Acquire makes that pause if it has time. Otherwise it would fail on a free key, so it takes the
// key and leaves the pause to Release.
const pollsPerTurn = 16

var errYield = errors.New("yield to other processes")

// turnIsOver reports whether this Backend has just released a lease from an earlier turn.
func (b *Backend) turnIsOver(e Entry) bool {
	turnStart := e.Now.Truncate(pollsPerTurn * b.opts.PollInterval)
	return e.Token < micros(turnStart) && e.Now.Sub(e.Written) < b.opts.PollInterval/2 && b.finished.Has(e.ID)
}

// releaseAndYield leaves the key to other processes for one poll. Until it returns, this Backend's
// own callers find the key held.
func (b *Backend) releaseAndYield(ctx context.Context, lease locker.Lease) error {
	defer b.waiters.wake(lease.Key)
	b.yielding.Store(lease.ID, nil)
	defer b.yielding.Delete(lease.ID)
	err := b.release(ctx, lease)
	if err == nil {
		sleep(ctx, b.opts.PollInterval)
	}
	return err
}

func (b *Backend) hasTimeToYield(ctx context.Context, req locker.Request) bool {
	deadline, ok := ctx.Deadline()
	return !req.NoWait && (!ok || time.Until(deadline) > 3*b.opts.PollInterval)
}

// waiters lets a key pass between the goroutines of one Backend without waiting for a poll.
type waiters struct {
	mu    sync.Mutex
	byKey map[string][]chan struct{}
}

// add returns a channel that receives a value after each release of the key.
func (w *waiters) add(key string) chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byKey == nil {
		w.byKey = make(map[string][]chan struct{})
	}
	released := make(chan struct{}, 1)
	w.byKey[key] = append(w.byKey[key], released)
	return released
}

func (w *waiters) remove(key string, released chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.byKey[key] = slices.DeleteFunc(w.byKey[key], func(c chan struct{}) bool { return c == released })
	if len(w.byKey[key]) == 0 {
		delete(w.byKey, key)
	}
}

func (w *waiters) wake(key string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, released := range w.byKey[key] {
		select {
		case released <- struct{}{}:
		default:
		}
	}
}
