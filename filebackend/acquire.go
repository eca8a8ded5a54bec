package filebackend

import (
	"context"
	"errors"
	"fmt"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

var errWithdrawn = errors.New("the request was already released, withdrawn, transferred or revoked; use a new ID")

// RefusesFor implements [locker.Refuser].
func (b *Backend) RefusesFor(l locker.Locker) bool { return l == b }

// Acquire implements [locker.Locker].
func (b *Backend) Acquire(ctx context.Context, req locker.Request) (lease locker.Lease, err error) {
	err = b.call(ctx, "acquire", req.Key, func(ctx context.Context) error {
		if err := req.Validate(); err != nil {
			return err
		}
		if b.sweeper.claim() {
			b.gate.Go(b.sweeper.sweep)
		}
		var wake <-chan struct{}
		if needsMailbox(req) {
			wake = b.subs.add(req)
		}
		g, err := b.acquire(ctx, req, wake)
		if err != nil {
			b.subs.remove(req.ID)
			return err
		}
		b.subs.granted(ctx, req.ID)
		b.granted.keep(req.Key, req.ID, g.Until)
		lease = locker.Lease{
			Key: req.Key, ID: req.ID, Holder: req.Holder, Token: g.Token, TTL: g.TTL,
			Start: g.start(), State: &leaseState{owner: b},
		}
		return nil
	})
	return lease, err
}

func needsMailbox(req locker.Request) bool { return !req.NoWait || req.Lost != nil }

// acquire blocks until req is granted. It submits req again whenever it loses its position.
func (b *Backend) acquire(ctx context.Context, req locker.Request, wake <-chan struct{}) (*grant, error) {
	for queued := false; ; queued = true {
		s, err := b.submit(ctx, req)
		switch {
		case err != nil && !queued && !errors.Is(err, locker.ErrHeld):
			return nil, backend.Refused(err) // the request was neither granted nor queued
		case err != nil:
			return nil, err
		case s.heldBy(req.ID):
			return s.grantOf(req.ID), nil
		}
		b.subs.listen()
		w := &waiter{dir: b.dir, req: req, wake: wake}
		g, err := w.wait(ctx, s)
		if err != nil {
			return nil, fmt.Errorf("%w while waiting: %w", err, w.held)
		}
		if g != nil {
			return g, nil
		}
	}
}

// submit grants the key to req if it can, and queues req otherwise. It returns the new state,
// and is idempotent.
func (b *Backend) submit(ctx context.Context, req locker.Request) (s *state, err error) {
	e := entry{ID: req.ID, Label: req.Holder, TTL: max(req.TTL, locker.MinTTL), Shared: req.Shared}
	if needsMailbox(req) {
		if e.Mailbox, err = b.subs.address(); err != nil {
			return nil, err
		}
	}
	err = b.dir.update(ctx, req.Key, func(t *txn) error {
		s = t.state
		switch {
		case b.finished.Has(req.ID):
			return errWithdrawn
		case t.heldBy(req.ID):
		case b.granted.has(req.Key, req.ID):
			return errWithdrawn
		case t.admits(e) && len(t.Queue) == 0:
			return t.grant(ctx, e)
		case req.NoWait:
			return t.heldError(t.now)
		default:
			t.enqueue(e)
		}
		return nil
	})
	return s, err
}
