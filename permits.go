package locker

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
)

// MaxPermits is the largest value that [WithPermits] accepts.
const MaxPermits = 64

// WithPermits turns a key into a semaphore with at most n holders, for n from 1 to [MaxPermits].
//
// Each holder locks one of n slots. Slot 0 is the key itself, and slot i is the key followed by
// "#slot" and i. A call tries the slots one by one. If all are held, it waits for all of them and
// takes the first that becomes free.
//
// Tokens increase per slot, not per semaphore: fence with [Lock.Key], which names the slot.
// The server does not know n. If clients disagree, each uses its first n slots, and the largest n
// limits the number of holders. A plain lock on the key counts as n = 1.
func WithPermits(n int) Option {
	return option(func(s *settings) error {
		if n < 1 || n > MaxPermits {
			return fmt.Errorf("WithPermits(%d): the limit is 1 to %d", n, MaxPermits)
		}
		s.permits = n
		return nil
	})
}

// Slot returns the lock's slot, from 0 to n-1 under [WithPermits]. It is 0 for a plain lock.
func (l *Lock) Slot() int { return l.slot }

func slotKey(key string, slot int) string {
	if slot <= 0 {
		return key
	}
	return key + "#slot" + strconv.Itoa(slot)
}

// attemptSlots is like attempt for any one of the key's slots.
func (c *Client) attemptSlots(ctx, wait context.Context, key string, s *settings) (*Lock, error) {
	try := *s
	try.noWait = true
	offset := rand.IntN(s.permits) // spreads callers over the slots
	for i := range s.permits {
		l, err := c.attemptSlot(ctx, wait, key, (offset+i)%s.permits, &try)
		if !errors.Is(err, ErrHeld) {
			return l, err
		}
	}
	if s.noWait {
		return nil, &HeldError{Key: key}
	}
	l, err := c.raceSlots(ctx, wait, key, s)
	if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, ErrHeld) { // in the local queue
		if err = c.outage.explain(err); !errors.Is(err, ErrUnavailable) {
			err = fmt.Errorf("%w: %w", err, &HeldError{Key: key})
		}
	}
	return l, err
}

// raceSlots waits for every slot and returns the first result. It releases surplus grants.
func (c *Client) raceSlots(ctx, wait context.Context, key string, s *settings) (*Lock, error) {
	type result struct {
		lock *Lock
		err  error
	}
	race, cancel := context.WithCancel(wait)
	defer cancel()
	first, decided := make(chan result), make(chan struct{})
	defer close(decided)
	for slot := range s.permits {
		c.work.Go(func() {
			l, err := c.attemptSlot(ctx, race, key, slot, s)
			select {
			case first <- result{l, err}:
			case <-decided:
				if err == nil {
					l.discard(ctx)
				}
			}
		})
	}
	r := <-first
	return r.lock, r.err
}

func (c *Client) attemptSlot(ctx, wait context.Context, key string, slot int, s *settings) (*Lock, error) {
	l, err := c.attempt(ctx, wait, slotKey(key, slot), s)
	if err == nil {
		l.slot = slot
	}
	return l, err
}
