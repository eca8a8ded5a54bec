package casbackend

import (
	"slices"
	"sync"
	"time"

	"github.com/locker/locker/internal/pace"
)

// jitter shortens d by up to a quarter, so that clients do not poll in step.
func jitter(d time.Duration) time.Duration { return pace.Between(d-d/4, d) }

// backoffFromZero returns the delay before a retry: none before the first, which is number 0, and
// then 1, 3, 7 and so on steps, up to limit.
func backoffFromZero(retry int, step, limit time.Duration) time.Duration {
	return pace.Backoff{Min: step, Max: limit + step}.Delay(retry) - step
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
