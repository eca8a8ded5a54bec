package filebackend

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
)

// How often a waiter reads the state file without being woken.
const (
	pollWatched   = time.Second           // in case a notification is lost
	pollUnwatched = 50 * time.Millisecond // when the system has no file watches left
)

var errWithdrawn = errors.New("the request was already released or withdrawn; use a new ID")

// Acquire implements [locker.Locker].
func (b *Backend) Acquire(ctx context.Context, req locker.Request) (lease locker.Lease, err error) {
	err = b.call(ctx, "acquire", req.Key, func(ctx context.Context) error {
		if err := req.Validate(); err != nil {
			return err
		}
		if b.sweeper.claim() {
			b.gate.Go(b.sweeper.sweep)
		}
		if needsMailbox(req) {
			b.mail.add(req)
		}
		g, err := b.wait(ctx, req)
		if err != nil {
			b.mail.remove(req.ID)
			return err
		}
		b.mail.granted(req.ID)
		lease = locker.Lease{
			Key: req.Key, ID: req.ID, Holder: req.Holder, Token: g.Token, TTL: g.TTL,
			Start: g.start(), State: &leaseState{owner: b},
		}
		return nil
	})
	return lease, err
}

func needsMailbox(req locker.Request) bool { return !req.NoWait || req.Lost != nil }

// wait blocks until req is granted.
func (b *Backend) wait(ctx context.Context, req locker.Request) (*grant, error) {
	for {
		if needsMailbox(req) {
			if err := b.mail.open(); err != nil {
				return nil, err
			}
		}
		g, pos, err := b.grantOrQueue(ctx, req)
		if err != nil || g != nil {
			return g, err
		}
		b.mail.listen()
		for pos != nil {
			s, err := b.poll(ctx, req, pos.delay(b.mail.watched()))
			if err != nil {
				return nil, fmt.Errorf("%w while waiting: %w", err, pos.held)
			}
			now := bootNow()
			if s.heldAt(now) && s.heldBy(req.ID) {
				return s.Holder, nil
			}
			// There is no position if the holder's lease has expired, if req was granted and has
			// expired, or if the file was deleted. The outer loop then submits req again.
			pos = s.position(req.ID, now)
		}
	}
}

// grantOrQueue grants the key to req if it is free, and queues req otherwise. It is idempotent.
func (b *Backend) grantOrQueue(ctx context.Context, req locker.Request) (g *grant, pos *position, err error) {
	err = b.dir.update(ctx, req.Key, func(t *txn) error {
		e := entry{ID: req.ID, Label: req.Holder, TTL: max(req.TTL, locker.MinTTL), Mailbox: b.mail.name()}
		if b.finished.Has(req.ID) {
			return errWithdrawn
		}
		if t.Holder == nil {
			if err := t.grant(ctx, e); err != nil {
				return err
			}
		}
		switch {
		case t.heldBy(req.ID):
			g = t.Holder
		case req.NoWait:
			return t.heldError(t.now)
		default:
			t.enqueue(e)
			pos = t.position(req.ID, t.now)
		}
		return nil
	})
	return g, pos, err
}

// poll reads the lock's state after delay, or sooner if req is notified.
func (b *Backend) poll(ctx context.Context, req locker.Request, delay time.Duration) (*state, error) {
	timer := time.NewTimer(delay)
	defer timer.Stop()
	select {
	case <-b.mail.wake(req.ID):
	case <-timer.C:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	return b.dir.read(ctx, req.Key)
}

// position is a waiter's last known place in the queue.
type position struct {
	held  *locker.HeldError
	index int
}

// delay returns the time until the next poll. Expiry sends no notification, so waiters also poll
// when the holder's lease ends. They are staggered so that the first one does the handoff.
func (p *position) delay(watched bool) time.Duration {
	interval := pollWatched
	if !watched {
		interval = pollUnwatched
	}
	return min(interval, p.held.Remaining+time.Duration(min(p.index, 15))*2*time.Millisecond)
}
