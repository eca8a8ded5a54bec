//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"

	"github.com/locker/locker"
)

// handOver detaches a lock and attaches its ticket twice at once, as after a redelivered message. It
// returns the lock to go on with, or nil if that has ended. The judge sees one belief for both
// holders, so it also finds a key that was free in between.
func (w *worker) handOver(ctx context.Context, lock *locker.Lock, e event) *locker.Lock {
	// Detach may free the key, and this process may be killed before it can say so.
	paused := e
	paused.Until = min(now(w.Epoch), w.until(lock))
	w.say(kindRenewed, paused)

	next := lock
	ticket, err := lock.Detach(ctx, w.TTL)
	if errors.Is(err, errors.ErrUnsupported) {
		err = nil
	} else if err == nil {
		next, err = w.attachTwice(ctx, ticket)
	}
	if err == nil {
		e.Until = w.until(next)
		if w.say(kindRenewed, e); next != lock {
			w.say(kindHandedOver, e)
		}
		return next
	}
	paused.At, paused.Text = paused.Until, err.Error()
	w.say(kindBelieved, paused)
	_ = lock.Release(ctx) // repeats the error
	w.say(kindReleased, event{Key: e.Key, Lock: e.Lock, Token: e.Token, Text: err.Error()})
	return nil
}

func (w *worker) attachTwice(ctx context.Context, ticket locker.Ticket) (*locker.Lock, error) {
	var locks [2]*locker.Lock
	var errs [2]error
	var calls sync.WaitGroup
	for i := range locks {
		calls.Go(func() { locks[i], errs[i] = w.client.Attach(ctx, ticket) })
	}
	calls.Wait()
	switch {
	case errs[0] == nil && errs[1] == nil:
		fmt.Fprintln(os.Stderr, "two calls attached the ticket", ticket)
		os.Exit(exitViolation) // reported as a crash
	case errs[0] == nil:
		return locks[0], nil
	}
	return locks[1], errs[1]
}
