package locker

import (
	"context"
	"sync"
	"time"
)

// callContext is the context of one call to the Locker. It is done when the caller's context is
// done, the Client closes, or its own deadline passes.
//
// The timer and the registrations with both parents cost more than the rest of the Client's work
// for a call, and a backend that returns quickly may never call Done. They are created on first
// use.
type callContext struct {
	context.Context                 // the caller's
	client          context.Context // canceled with ErrClosed; nil if the call may outlive the Client
	deadline        time.Time       // zero if it has none of its own

	mu    sync.Mutex
	ended bool
	full  context.Context // nil until first use

	// These release the parts of full, and are nil for a part that it does not need.
	unhook    func() bool
	stopTimer context.CancelFunc
	cancel    context.CancelCauseFunc
}

// within returns a callContext that times out after bound, unless bound is zero. The caller must
// call end.
func within(ctx, client context.Context, bound time.Duration) *callContext {
	c := &callContext{Context: ctx, client: client}
	if bound > 0 {
		c.deadline = time.Now().Add(bound)
	}
	return c
}

// end cancels the context.
func (c *callContext) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	c.stop()
}

// stop cancels the full context, if there is one. The caller holds c.mu.
func (c *callContext) stop() {
	if c.unhook != nil {
		c.unhook()
	}
	if c.stopTimer != nil {
		c.stopTimer()
	}
	if c.cancel != nil {
		c.cancel(nil)
	}
}

// whole returns the full context, creating it if necessary. The caller holds c.mu.
func (c *callContext) whole() context.Context {
	if c.full != nil {
		return c.full
	}
	ctx := c.Context
	if c.client != nil || c.deadline.IsZero() {
		ctx, c.cancel = context.WithCancelCause(ctx)
	}
	if c.client != nil {
		c.unhook = context.AfterFunc(c.client, func() { c.cancel(ErrClosed) })
		if c.client.Err() != nil {
			c.cancel(ErrClosed) // the AfterFunc may not have run yet
		}
	}
	if !c.deadline.IsZero() {
		ctx, c.stopTimer = context.WithDeadline(ctx, c.deadline)
	}
	c.full = ctx
	if c.ended {
		c.stop()
	}
	return c.full
}

// Deadline implements [context.Context].
func (c *callContext) Deadline() (time.Time, bool) {
	theirs, ok := c.Context.Deadline()
	if c.deadline.IsZero() || ok && theirs.Before(c.deadline) {
		return theirs, ok
	}
	return c.deadline, true
}

// Done implements [context.Context].
func (c *callContext) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.whole().Done()
}

// Err implements [context.Context].
func (c *callContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	going := !c.ended && c.Context.Err() == nil && (c.client == nil || c.client.Err() == nil) &&
		(c.deadline.IsZero() || time.Now().Before(c.deadline))
	if c.full == nil && going {
		return nil
	}
	return c.whole().Err() // the full context remembers the first cause
}

// Value implements [context.Context]. It prefers the full context, because package context uses
// Value to find the cause and to attach children without a goroutine.
func (c *callContext) Value(key any) any {
	c.mu.Lock()
	full := c.full
	c.mu.Unlock()
	if full != nil {
		return full.Value(key)
	}
	return c.Context.Value(key)
}
