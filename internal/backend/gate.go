// Package backend holds the parts that the backends in this module share.
package backend

import (
	"context"
	"sync"

	"github.com/locker/locker"
)

// Gate tracks a backend's calls and goroutines, so that Close can cancel them and wait for them.
type Gate struct {
	ctx    context.Context
	cancel context.CancelCauseFunc

	mu      sync.Mutex // orders additions to running before Close
	running sync.WaitGroup
}

// NewGate returns an open Gate.
func NewGate() *Gate {
	ctx, cancel := context.WithCancelCause(context.Background())
	return &Gate{ctx: ctx, cancel: cancel}
}

// Context returns a context that Close cancels with the cause [locker.ErrClosed].
func (g *Gate) Context() context.Context { return g.ctx }

// Enter admits a call, unless ctx is done or the gate is closed. It returns a copy of ctx that Close
// cancels with the cause [locker.ErrClosed]. The caller must call leave exactly once.
func (g *Gate) Enter(ctx context.Context) (_ context.Context, leave func(), _ error) {
	if err := ctx.Err(); err != nil {
		return nil, nil, err
	}
	if !g.add() {
		return nil, nil, locker.ErrClosed
	}
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(g.ctx, func() { cancel(locker.ErrClosed) })
	return ctx, func() {
		stop()
		cancel(nil)
		g.running.Done()
	}, nil
}

// Go runs f in a goroutine with the gate's context. It returns false, without running f, if the
// gate is closed.
func (g *Gate) Go(f func(context.Context)) bool {
	if !g.add() {
		return false
	}
	go func() {
		defer g.running.Done()
		f(g.ctx)
	}()
	return true
}

func (g *Gate) add() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ctx.Err() != nil {
		return false
	}
	g.running.Add(1)
	return true
}

// Close refuses new calls and cancels the running ones. It reports whether the gate was open.
func (g *Gate) Close() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	open := g.ctx.Err() == nil
	g.cancel(locker.ErrClosed)
	return open
}

// Wait blocks until all calls and goroutines have returned. Call it after Close.
func (g *Gate) Wait() { g.running.Wait() }
