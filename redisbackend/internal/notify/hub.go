// Package notify delivers the events that scripts publish: that a waiter may now get the lock, and
// that a lock was broken. Events only save time. If one is lost, the next poll or renewal finds out.
package notify

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// Watcher receives the events of one request.
type Watcher struct {
	Key  string
	Wake chan<- struct{}     // buffered; nil if the request does not wait
	Lost func(locker.Reason) // called at most once; may be nil
	held bool                // the request was granted
}

func (w *Watcher) wake() {
	select {
	case w.Wake <- struct{}{}:
	default:
	}
}

// LossCheck asks the server whether a request has lost its lock.
type LossCheck func(ctx context.Context, key, id string) (lost bool, err error)

// Hub shares one subscription among a Locker's requests. It subscribes in the background when the
// first request needs it.
type Hub struct {
	start   func()
	isLost  LossCheck
	refused atomic.Bool
	missed  chan struct{} // events may have been missed

	mu       sync.Mutex
	watchers map[string]*Watcher // by request ID
}

// NewHub returns a Hub that runs until gate closes.
func NewHub(gate *backend.Gate, source Source, channel string, isLost LossCheck) *Hub {
	h := &Hub{isLost: isLost, missed: make(chan struct{}, 1), watchers: make(map[string]*Watcher)}
	sub := Subscription{Source: source, Channel: channel, OnSubscribe: h.catchUp, OnMessage: h.deliver}
	h.start = sync.OnceFunc(func() {
		gate.Go(sub.Run)
		gate.Go(h.check)
	})
	return h
}

// Refused reports whether the server refuses the subscription.
func (h *Hub) Refused() bool { return h.refused.Load() }

// Add registers a request.
func (h *Hub) Add(id string, w Watcher) {
	if w.Wake == nil && w.Lost == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.watchers[id] = &w
	h.start()
}

// Granted records that a request has stopped waiting and holds its lock.
func (h *Hub) Granted(id string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if w := h.watchers[id]; w != nil && w.Lost != nil {
		w.Wake = nil
		w.held = true
	} else {
		delete(h.watchers, id)
	}
}

// Remove unregisters a request, and returns its Watcher if it had one.
func (h *Hub) Remove(id string) *Watcher {
	h.mu.Lock()
	defer h.mu.Unlock()
	w := h.watchers[id]
	delete(h.watchers, id)
	return w
}

func (h *Hub) deliver(payload string) {
	switch event, id, _ := strings.Cut(payload, " "); event {
	case "wake":
		h.mu.Lock()
		defer h.mu.Unlock()
		if w := h.watchers[strings.TrimSuffix(id, "\x7f")]; w != nil { // a reader's mark
			w.wake()
		}
	case "lost":
		h.lose(id)
	}
}

func (h *Hub) lose(id string) {
	if w := h.Remove(id); w != nil && w.Lost != nil {
		w.Lost(locker.ReasonTaken)
	}
}

// catchUp makes up for missed events: every waiter polls, and every held lock is checked.
func (h *Hub) catchUp(accepted bool) {
	h.refused.Store(!accepted)
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, w := range h.watchers {
		w.wake()
	}
	select {
	case h.missed <- struct{}{}:
	default:
	}
}

// check looks for lost locks after each catchUp, one pass at a time. A pass ends at the first error,
// and leaves the rest to the renewals.
func (h *Hub) check(ctx context.Context) {
	for {
		select {
		case <-h.missed:
		case <-ctx.Done():
			return
		}
		var failed atomic.Bool
		transport.Each(h.held(), func(_ int, lock heldLock) {
			if failed.Load() {
				return
			}
			if lost, err := h.isLost(ctx, lock.key, lock.id); err != nil {
				failed.Store(true)
			} else if lost {
				h.lose(lock.id)
			}
		})
	}
}

type heldLock struct{ key, id string }

func (h *Hub) held() (locks []heldLock) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, w := range h.watchers {
		if w.held {
			locks = append(locks, heldLock{w.Key, id})
		}
	}
	return locks
}
