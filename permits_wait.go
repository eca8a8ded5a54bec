package locker

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker/internal/pace"
)

// awaitPermit is like attempt for any one of the key's slots. It tries the slots that the semaphore
// offers it. While it is first in line, it also waits at the server for one slot, so that clients
// that keep retaking their permits cannot starve it.
func (c *Client) awaitPermit(ctx, wait context.Context, key string, s *settings) (*Lock, error) {
	sem, w := c.joinSemaphore(key, s.permits)
	defer sem.leave(w)
	try := *s
	try.noWait = true
	queued := slotRequest{slot: noSlot}
	defer func() { queued.abandon() }()
	var start time.Time // of the latest request
	end := func(l *Lock, err error) (*Lock, error) {
		switch {
		case err == nil:
		case wait.Err() != nil:
			err = sem.explain(err)
		case errors.Is(err, ErrUnavailable) && time.Since(start) > pace.Silence:
			sem.disperse()
		}
		return l, err
	}
	deadline, needsLastLook := wait.Deadline()
	for wait.Err() == nil {
		offer, target := sem.next(ctx, w, queued.slot)
		if offer == noSlot && target != queued.slot {
			queued.abandon()
			queued, start = c.requestSlot(ctx, wait, key, target, s), time.Now()
		}
		select {
		case r := <-queued.result: // takes precedence over an offer
			return end(r.lock, r.err)
		default:
		}
		if offer != noSlot {
			start = time.Now()
			if l, err := c.attempt(ctx, wait, key, offer, &try); !errors.Is(err, ErrHeld) {
				return end(l, err)
			}
			sem.missed(w, time.Since(start))
			continue
		}
		var lastLook <-chan time.Time
		if needsLastLook {
			lastLook = time.NewTimer(sem.untilLastLook(deadline)).C
		}
		select {
		case r := <-queued.result:
			return end(r.lock, r.err)
		case <-lastLook:
			needsLastLook = false
			sem.lookNow()
		case <-w.wake:
		case <-wait.Done():
		}
	}
	return end(nil, wait.Err())
}

// slotRequest is a wait at the server that runs in the background.
type slotRequest struct {
	slot   int
	result chan slotResult // nil for noSlot
	cancel context.CancelFunc
}

type slotResult struct {
	lock *Lock
	err  error
}

func (c *Client) requestSlot(ctx, wait context.Context, key string, slot int, s *settings) slotRequest {
	if slot == noSlot {
		return slotRequest{slot: noSlot}
	}
	wait, cancel := context.WithCancel(wait)
	result := make(chan slotResult)
	c.work.Go(func() {
		l, err := c.attempt(ctx, wait, key, slot, s)
		select {
		case result <- slotResult{l, err}:
		case <-wait.Done():
			if err == nil {
				l.discard(ctx)
			}
		}
	})
	return slotRequest{slot, result, cancel}
}

// abandon withdraws the request, or releases a lock that nobody has received.
func (r slotRequest) abandon() {
	if r.cancel != nil {
		r.cancel()
	}
}
