// Package notify delivers the events that scripts publish: that a waiter may now get the lock, that it has
// got it, and that a lock was broken. If one is lost, the next poll or renewal finds out.
package notify

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// Handoff is the notice that a release has granted the lock to a waiter.
type Handoff struct {
	Polled script.Time // when the server saw the poll that it answers
	Token  uint64
}

// Watcher receives the events of one request.
type Watcher struct {
	Wake    chan<- struct{}          // buffered; nil if the request does not wait
	Handoff *atomic.Pointer[Handoff] // set before a wake-up; may be nil
	Lost    func(locker.Reason)      // called at most once; may be nil
	held    *heldLock                // nil until the request is granted
}

// heldLock is the part of a lease that [Checks] need. A Hub may keep very many.
type heldLock struct {
	key   string
	token uint64
	ttl   time.Duration
	state any // as in the lease
}

func (w *Watcher) wake() {
	select {
	case w.Wake <- struct{}{}:
	default:
	}
}

const (
	// A lease with a TTL above auditedTTL is renewed too seldom to find its loss within the recovery of a
	// request with the default TTL. Its server gets a roll call after each auditPeriod instead.
	auditedTTL, auditPeriod = 15 * time.Second, 5 * time.Second
	// recheckDelay follows a check that has failed, as it does while a server loads its data.
	recheckDelay = 500 * time.Millisecond
)

// Checks are how a Hub asks the server about the events that it may have missed.
type Checks struct {
	// IsLost reports whether a request has lost its lock.
	IsLost func(context.Context, locker.Lease) (bool, error)
	// RollCall returns the latest time at which a server of the leases took over, or zero if none of them is
	// recovering. It may be nil.
	RollCall func(context.Context, []locker.Lease) (script.Time, error)
}

// Hub shares one subscription among a Locker's requests. It subscribes in the background when the
// first request needs it.
type Hub struct {
	start   func()
	checks  Checks
	refused atomic.Bool
	missed  chan struct{} // events may have been missed

	mu       sync.Mutex
	watchers map[string]*Watcher // by request ID
}

// NewHub returns a Hub that runs until gate closes.
func NewHub(gate *backend.Gate, source Source, channel string, checks Checks) *Hub {
	h := &Hub{checks: checks, missed: make(chan struct{}, 1), watchers: make(map[string]*Watcher)}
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
func (h *Hub) Granted(lease locker.Lease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if w := h.watchers[lease.ID]; w != nil && w.Lost != nil {
		w.Wake = nil
		w.Handoff = nil
		w.held = &heldLock{key: lease.Key, token: lease.Token, ttl: lease.TTL, state: lease.State}
	} else {
		delete(h.watchers, lease.ID)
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
		id, _, _ = strings.Cut(id, "\x7f") // a reader's mark, or an offer
		if w := h.watchers[id]; w != nil {
			w.wake()
		}
	case "grant":
		h.handOff(id)
	case "lost":
		h.lose(id)
	}
}

// handOff delivers the notice "ID POLLED TOKEN".
func (h *Hub) handOff(text string) {
	var id string
	var notice Handoff
	if _, err := fmt.Sscanf(text, "%s %d %d", &id, &notice.Polled, &notice.Token); err != nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if w := h.watchers[id]; w != nil && w.Handoff != nil {
		w.Handoff.Store(&notice)
		w.wake()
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

// check looks for lost locks after each catchUp, one pass at a time.
//
// A subscription does not break if it is on another server of a cluster, or on a primary that was demoted.
// So check also audits the leases that are seldom renewed.
func (h *Hub) check(ctx context.Context) {
	audit := time.NewTicker(auditPeriod)
	defer audit.Stop()
	subscribedBefore := false
	var audited script.Time // the takeover after which the long leases were last verified
	for {
		select {
		case <-h.missed:
			h.checkAfterGap(ctx, subscribedBefore)
			subscribedBefore = true
		case <-audit.C:
			audited = h.audit(ctx, audited)
		case <-ctx.Done():
			return
		}
	}
}

// checkAfterGap verifies all leases. A server accepts subscriptions before it serves scripts, so it tries for as
// long as a recovery can last.
func (h *Hub) checkAfterGap(ctx context.Context, mayHaveRestarted bool) {
	for began := time.Now(); time.Since(began) < script.MaxRecovery; {
		held := h.held(0)
		var err error
		if mayHaveRestarted && h.checks.RollCall != nil {
			_, err = h.checks.RollCall(ctx, held)
		}
		err = errors.Join(err, h.verify(ctx, held))
		if !errors.Is(err, locker.ErrUnavailable) || !pace.Sleep(ctx, pace.Jitter(recheckDelay)) {
			return
		}
	}
}

// audit verifies the long leases if a server has taken over at another time than audited, and returns the
// next value of that.
func (h *Hub) audit(ctx context.Context, audited script.Time) script.Time {
	long := h.held(auditedTTL)
	if len(long) == 0 || h.checks.RollCall == nil {
		return audited
	}
	tookOver, _ := h.checks.RollCall(ctx, long) // the next audit asks again
	if tookOver == 0 || tookOver == audited || h.verify(ctx, long) != nil {
		return audited
	}
	return tookOver
}

// verify reports those of the leases that are lost. It ends at the first error.
func (h *Hub) verify(ctx context.Context, leases []locker.Lease) error {
	var failure atomic.Pointer[error]
	transport.Each(leases, func(_ int, lease locker.Lease) {
		if failure.Load() != nil {
			return
		}
		if lost, err := h.checks.IsLost(ctx, lease); err != nil {
			failure.Store(&err)
		} else if lost {
			h.lose(lease.ID)
		}
	})
	if err := failure.Load(); err != nil {
		return *err
	}
	return nil
}

// held returns the leases whose TTL exceeds the given one.
func (h *Hub) held(ttl time.Duration) (leases []locker.Lease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, w := range h.watchers {
		if l := w.held; l != nil && l.ttl > ttl {
			leases = append(leases, locker.Lease{Key: l.key, ID: id, Token: l.token, TTL: l.ttl, State: l.state})
		}
	}
	return leases
}
