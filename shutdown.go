package locker

import (
	"context"
	"maps"
	"slices"
)

// Shutdown closes the Client without interrupting running work. It refuses new acquires, ends waits
// with ErrClosed and cancels the contexts of [Client.Lead]. It keeps renewing held locks until every
// Do and its compensation have returned and every lock from Acquire has been released. It also waits
// for minimum holds that depend on this process (see [WithMinHold]). Then it calls Close.
// A ticket that is being attached counts as running work. Inspect, List, Watch and Break fail with
// ErrClosed too, even inside running work.
//
// If ctx is done first, Shutdown cancels the remaining locks' contexts with the cause ErrClosed and
// returns ctx's error. Those locks are still renewed until their work returns, and the Client closes
// itself afterwards. Do not call Close in that case: it would release them at once. Do not close the
// backend either.
//
// Give ctx a deadline. Otherwise a lock that is never released, as after a panic between Acquire and
// Release, blocks Shutdown forever and is renewed meanwhile.
//
// Shutdown must not be called from work, a compensation or a callback, because it waits for them.
func (c *Client) Shutdown(ctx context.Context) error {
	for _, l := range c.refuse() {
		l.mu.Lock()
		if l.state == stateMinHold {
			l.leaveToServer()
		}
		l.mu.Unlock()
	}
	closed := make(chan error, 1)
	go func() {
		c.doCalls.Wait()
		c.work.Wait()
		closed <- c.Close()
	}()
	select {
	case err := <-closed:
		return err
	case <-ctx.Done():
		for _, l := range c.refuseAll() {
			l.cancel(ErrClosed) // renewals continue
		}
		return ctx.Err()
	}
}

// Close ends waits with ErrClosed, ends held locks with ReasonClosed, and releases them at once, even
// if their work is still running. Use [Client.Shutdown] to let the work finish. A running Do loses its
// lock and runs its compensation, for which Close does not wait. Locks that it cannot release within
// the release timeout are left to expire. It also waits for the releases that Do has left to the
// background. For a lock in its minimum hold, see [WithMinHold].
//
// Close waits for the Client's goroutines and callbacks, so a callback must not call it. It closes the
// Locker only if Open created it. A second Close waits for the first and returns nil.
func (c *Client) Close() error {
	alreadyClosed := c.closed.Swap(true)
	if alreadyClosed {
		<-c.done
		return nil
	}
	defer close(c.done)
	locks := c.refuseAll()
	c.halt()
	for _, l := range locks {
		l.close()
	}
	c.work.Wait()
	c.renewer.Stop()
	if c.owned {
		return c.locker.Close()
	}
	return nil
}

// refuse ends all waits, refuses further calls and grants, and returns the remaining locks.
func (c *Client) refuse() []*Lock {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cancel(ErrClosed)
	c.cleanups.close()
	return slices.Collect(maps.Keys(c.locks))
}

// refuseAll is like refuse, but also ends the calls that are attaching a ticket.
func (c *Client) refuseAll() []*Lock {
	c.refuse()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopAttaching()
	return slices.Collect(maps.Keys(c.locks))
}

// close ends the lock and hastens its cleanup, because the Client is closing. It leaves a release or
// cleanup that is in progress to finish.
func (l *Lock) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.client.clock.Now()
	l.loseIfDue(now)
	switch l.state {
	case stateValid:
		l.lose(ReasonClosed, now)
	case stateLost:
		l.scheduleCleanup(now.Mono, now.Mono)
	case stateMinHold:
		l.leaveToServer()
	}
}
