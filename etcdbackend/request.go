package etcdbackend

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/lease"
	"github.com/locker/locker/etcdbackend/internal/queue"
	"github.com/locker/locker/internal/backend"
)

var errWithdrawn = errors.New("the request was already released or withdrawn; use a new ID")

// state is how far a request has come. It only increases.
type state uint8

const (
	statePending  state = iota // not granted; its entry may or may not exist
	stateHeld                  // granted, as far as the caller knows
	stateRemoved               // the entry is deleted, but the lease has yet to be disposed of
	stateReleased              // nothing is left
	stateLost                  // Release found the entry gone
)

// request tracks one [locker.Request] from its first Acquire to its Release.
// It is the State of the granted [locker.Lease].
type request struct {
	locker.Request
	owner *Backend

	wanted context.Context // canceled by the first Release, whatever its outcome
	giveUp context.CancelFunc
	ended  atomic.Bool // the entry is known to be gone

	// busy is a mutex that Acquire and Release hold throughout. It guards the fields below.
	// Extend reads lease and ticket without it, because they never change after the grant.
	busy     chan struct{}
	state    state
	lease    *lease.Lease
	ticket   *queue.Ticket
	lastUsed time.Time
}

func (r *request) lock(ctx context.Context) error {
	select {
	case r.busy <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *request) unlock() {
	r.lastUsed = time.Now()
	<-r.busy
}

// abandoned reports whether the caller has left r to expire, and it has long done so.
func (r *request) abandoned() bool {
	select {
	case r.busy <- struct{}{}:
		defer func() { <-r.busy }()
	default:
		return false
	}
	idle := time.Since(r.lastUsed)
	if r.lease != nil {
		idle = min(idle, r.lease.Age()) - r.lease.TTL
	}
	return idle > backend.FinishedFor
}

// requestOf returns the request behind a lease that b has granted.
func (b *Backend) requestOf(held locker.Lease) (*request, error) {
	if r, ok := held.State.(*request); ok && r.owner == b {
		return r, nil
	}
	return nil, errors.New("the lease was granted by another Locker")
}

// requestTable finds requests by ID, which makes Acquire and Release idempotent.
type requestTable struct {
	mu       sync.Mutex
	live     map[string]*request
	finished backend.Finished
	sweepAt  int // the size of live at which abandoned requests are dropped
}

// open returns the request with req's ID, and creates it if needed.
func (t *requestTable) open(owner *Backend, req locker.Request) (*request, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.finished.Has(req.ID) {
		return nil, errWithdrawn
	}
	if r := t.live[req.ID]; r != nil {
		if r.Key != req.Key {
			return nil, errors.New("the request ID is in use for another key")
		}
		return r, nil
	}
	if t.live == nil {
		t.live = make(map[string]*request)
	}
	if len(t.live) >= t.sweepAt {
		maps.DeleteFunc(t.live, func(_ string, r *request) bool { return r.abandoned() })
		t.sweepAt = 2*len(t.live) + 1000
	}
	r := &request{Request: req, owner: owner, busy: make(chan struct{}, 1), lastUsed: time.Now()}
	r.wanted, r.giveUp = context.WithCancel(context.Background())
	t.live[req.ID] = r
	return r, nil
}

// find returns the request with this ID, or nil.
func (t *requestTable) find(id string) *request {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.live[id]
}

func (t *requestTable) all() []*request {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.live))
}

// refuse makes open fail for this ID.
func (t *requestTable) refuse(id string) { t.finished.Add(id) }

// finish gives r its final state and drops it. The caller has locked r.
func (t *requestTable) finish(r *request, final state) {
	r.state = final
	r.ended.Store(true)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.live[r.ID] == r {
		delete(t.live, r.ID)
	}
}
