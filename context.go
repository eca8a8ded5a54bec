package locker

import (
	"context"

	"github.com/locker/locker/internal/lockinfo"
)

// Context returns a context that is canceled with [Lock.Done]; [context.Cause] then returns the
// error of [Lock.Err]. It has the values of Acquire's context, but not its cancellation or deadline.
// Like the Lock's, its Err method reads the clock.
func (l *Lock) Context() context.Context { return &lockContext{Context: l.ctx, lock: l} }

// Bind returns a copy of ctx that is also canceled when the lock ends. Its cause says which came first.
func (l *Lock) Bind(ctx context.Context) (context.Context, context.CancelFunc) {
	bound, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(l.ctx, func() { cancel(context.Cause(l.ctx)) })
	return &lockContext{Context: bound, lock: l, parent: ctx, cancel: cancel}, func() {
		stop()
		cancel(nil)
	}
}

// lockContext is a context that ends with a lock.
type lockContext struct {
	context.Context
	lock *Lock // the lock that it ends with

	// These are set only by Bind.
	parent context.Context         // the context that was passed to Bind
	cancel context.CancelCauseFunc // cancels the embedded Context
}

// Err reads the clock, so that it is correct even if the lock's timer has not fired yet.
func (c *lockContext) Err() error {
	end := c.lock.Err() // ends the lock if its deadline has passed
	if c.parent != nil {
		_ = c.parent.Err() // does the same for an enclosing lock
		if end != nil {
			c.cancel(end) // Bind's AfterFunc may not have run yet
		}
	}
	return c.Context.Err()
}

// lockContextKey finds the nearest lockContext.
type lockContextKey struct{}

func (c *lockContext) Value(key any) any {
	switch key {
	case lockContextKey{}:
		return c
	case lockinfo.LoggerKey{}:
		return c.lock.settings.logger
	case lockinfo.CauseKey{}:
		return c.lock.expiryCause()
	case lockinfo.HistoryKey{}:
		return lockinfo.History{Last: &c.lock.jobSeq, Attached: c.lock.attached}
	}
	return c.Context.Value(key)
}

// enclosing returns this Client's lock on key if ctx is certain to end with it. A wait for key can
// then never succeed. Values alone do not prove that, since context.WithoutCancel keeps them.
func (c *Client) enclosing(ctx context.Context, key string) *Lock {
	for ctx != nil {
		outer, ok := ctx.Value(lockContextKey{}).(*lockContext)
		endsWithOuter := ok && outer.Done() == ctx.Done()
		if !endsWithOuter {
			break
		}
		if outer.lock.client == c && outer.lock.Key() == key {
			return outer.lock
		}
		ctx = outer.parent
	}
	return nil
}
