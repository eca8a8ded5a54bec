package locker

import (
	"context"
	"time"
)

// callContext is the context of one call to the Locker. It is done when the caller's context is
// done, the Client closes, or its own deadline passes.
type callContext struct {
	context.Context // derived from caller

	caller   context.Context // the context that was passed to within
	client   context.Context // canceled when the Client closes; nil if the call may outlive the Client
	deadline time.Time       // zero if it has none of its own

	cancel    context.CancelCauseFunc // cancels the embedded Context
	unhook    func() bool             // stops watching client; nil without one
	stopTimer context.CancelFunc      // nil without a deadline
}

// within returns a callContext that is canceled with ErrClosed when client is done, unless client is
// nil. It times out after bound, unless bound is zero. The caller must call end.
func within(ctx, client context.Context, bound time.Duration) *callContext {
	c := &callContext{caller: ctx, client: client}
	c.Context, c.cancel = context.WithCancelCause(ctx)
	if client != nil {
		c.unhook = context.AfterFunc(client, c.cancelIfClosed)
		c.cancelIfClosed() // AfterFunc uses another goroutine, even if client is already done
	}
	if bound > 0 {
		c.deadline = time.Now().Add(bound)
		c.Context, c.stopTimer = context.WithDeadline(c.Context, c.deadline)
	}
	return c
}

// end cancels the context and releases its resources.
func (c *callContext) end() {
	if c.unhook != nil {
		c.unhook()
	}
	if c.stopTimer != nil {
		c.stopTimer()
	}
	c.cancel(nil)
}

// Err implements [context.Context]. It is correct at once, also for a backend that gives Deadline to
// its connection and asks Err as soon as that has timed out.
func (c *callContext) Err() error {
	callerDone := c.caller.Err() != nil // a lock's context reads the clock here, and ends if it is due
	c.cancelIfClosed()                  // the AfterFunc may not have run yet
	expired := !c.deadline.IsZero() && !time.Now().Before(c.deadline)
	if callerDone || expired {
		<-c.Done() // the cancellation is on its way
	}
	return c.Context.Err()
}

func (c *callContext) cancelIfClosed() {
	if c.client != nil && c.client.Err() != nil {
		c.cancel(ErrClosed)
	}
}
