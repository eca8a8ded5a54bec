package membackend

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/locker/locker"
)

// Acquire implements [locker.Locker].
func (b *Backend) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if err := cmp.Or(req.Validate(), b.ready(ctx)); err != nil {
		return locker.Lease{}, failed("acquire", req.Key, err)
	}
	req.Key = strings.Clone(req.Key) // if the caller reused its memory, the key would seem free
	lease, queued, err := b.store.enter(req)
	if err != nil || queued == nil {
		return lease, failed("acquire", req.Key, err)
	}
	select {
	case lease, ok := <-queued.granted:
		if !ok {
			return b.Acquire(ctx, req) // withdrawn, in an outage, or granted to a duplicate call
		}
		return lease, nil
	case <-ctx.Done():
		err = errors.Join(ctx.Err(), locker.ErrHeld)
	case <-b.closed:
		err = locker.ErrClosed
	}
	// Withdraw the request. This also undoes a grant that raced with the cancellation.
	return locker.Lease{}, failed("acquire", req.Key, cmp.Or(b.store.release(locker.Lease{Key: req.Key, ID: req.ID}), err))
}

// enter grants the key to req if it can, and queues req otherwise. It is idempotent by req.ID.
func (s *Store) enter(req locker.Request) (lease locker.Lease, queued *waiter, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.live(req.Key)
	switch g := k.holder(req.ID); {
	case s.down:
		return lease, nil, locker.ErrUnavailable
	case s.finished.Has(req.ID), s.transferred.Has(req.ID):
		return lease, nil, errors.New("this request was withdrawn")
	case g != nil:
		return g.lease, nil, nil
	case k == nil || len(k.waiting) == 0 && k.admits(req):
		return s.grant(req), nil, nil
	case req.NoWait:
		return lease, nil, k.holders[0].heldError()
	}
	for _, w := range k.waiting {
		if w.req.ID == req.ID {
			return lease, w, nil
		}
	}
	w := &waiter{req: req, granted: make(chan locker.Lease, 1)}
	k.waiting = append(k.waiting, w)
	return lease, w, nil
}

func (g *grant) heldError() error {
	return &locker.HeldError{Key: g.lease.Key, Holder: g.lease.Holder, Remaining: time.Until(g.until)}
}
