package filebackend

import (
	"context"
	"maps"
	"path/filepath"
	"slices"
	"sync"

	"github.com/locker/locker"
)

// subscriptions routes the notifications of a Backend's [mailbox] to its waiters and holders.
// A notification only says that something changed. The state file says what.
type subscriptions struct {
	dir *directory

	boxMu sync.Mutex // never taken by the mailbox's goroutine
	box   *mailbox   // nil until first use

	mu   sync.Mutex
	byID map[string]*subscription
}

// subscription is a request that can be notified.
type subscription struct {
	req  locker.Request
	wake chan struct{} // has a value if the request was notified since it last read the state
	held bool          // guarded by subscriptions.mu
}

func newSubscriptions(d *directory) *subscriptions {
	return &subscriptions{dir: d, byID: make(map[string]*subscription)}
}

// address returns the file name of the mailbox, which it creates if it is missing. Waiters that are
// queued under the name of a deleted mailbox are skipped, and queue again.
func (s *subscriptions) address() (name string, err error) {
	s.boxMu.Lock()
	defer s.boxMu.Unlock()
	if s.box != nil && isMissing(s.box.file.Name()) {
		s.box.close()
		s.box = nil
	}
	if s.box == nil {
		if s.box, err = openMailbox(s.dir, s); err != nil {
			return "", err
		}
	}
	return filepath.Base(s.box.file.Name()), nil
}

// listen makes notifications arrive without delay.
func (s *subscriptions) listen() {
	s.boxMu.Lock()
	defer s.boxMu.Unlock()
	if s.box != nil {
		s.box.listen()
	}
}

func (s *subscriptions) close() {
	s.boxMu.Lock()
	defer s.boxMu.Unlock()
	if s.box != nil {
		s.box.close()
	}
}

// add subscribes req, and returns the channel that wakes it while it waits.
func (s *subscriptions) add(req locker.Request) <-chan struct{} {
	sub := &subscription{req: req, wake: make(chan struct{}, 1)}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byID[req.ID] = sub
	return sub.wake
}

// remove ends a subscription, and reports whether there was one.
func (s *subscriptions) remove(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, ok := s.byID[id]
	delete(s.byID, id)
	return ok
}

// granted turns a waiter into a holder, which may have been revoked already.
func (s *subscriptions) granted(ctx context.Context, id string) {
	s.mu.Lock()
	sub := s.byID[id]
	if sub == nil || sub.req.Lost == nil {
		delete(s.byID, id)
		s.mu.Unlock()
		return
	}
	sub.held = true
	s.mu.Unlock()
	if len(sub.wake) > 0 {
		s.checkLoss(ctx, sub.req)
	}
}

func (s *subscriptions) deliver(ctx context.Context, id string) {
	s.mu.Lock()
	sub := s.byID[id]
	held := sub != nil && sub.held
	if sub != nil {
		signal(sub.wake)
	}
	s.mu.Unlock()
	if held {
		s.checkLoss(ctx, sub.req)
	}
}

func (s *subscriptions) deliverAll(ctx context.Context) {
	s.mu.Lock()
	ids := slices.Collect(maps.Keys(s.byID))
	s.mu.Unlock()
	for _, id := range ids {
		s.deliver(ctx, id)
	}
}

// checkLoss calls req.Lost if the request no longer holds its lock and was not released. If the
// state cannot be read, the next renewal finds out.
func (s *subscriptions) checkLoss(ctx context.Context, req locker.Request) {
	if state, err := s.dir.read(ctx, req.Key); err == nil && !state.heldBy(req.ID) && s.remove(req.ID) {
		req.Lost(locker.ReasonTaken)
	}
}
