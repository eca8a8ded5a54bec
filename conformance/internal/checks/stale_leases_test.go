package checks

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
)

func TestStaleAfterRestartWaitsForServer(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		const check = "stale-after-restart"
		saw(t, runNamed(t, withSlowStart(sessionHarness(t, correctSessions)), check), Passed)
		saw(t, runNamed(t, withSlowStart(sessionHarness(t, killsAnySession)), check), Failed, "do the IDs of sessions repeat")
	})
}

// withSlowStart makes Open fail after each crash, for almost as long as the suite allows.
func withSlowStart(h Harness) Harness {
	var readyAt atomic.Int64
	open, crash := h.Open, h.Server.Crash
	h.Server.Crash = func(ctx context.Context) error {
		readyAt.Store(time.Now().Add(reconnectLimit - time.Second).UnixNano())
		return crash(ctx)
	}
	h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
		if time.Now().UnixNano() < readyAt.Load() {
			return nil, locker.ErrUnavailable
		}
		return open(ctx, net)
	}
	return h
}

func TestStaleAfterRestartAllowsStaleConnections(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		const check = "stale-after-restart"
		saw(t, runNamed(t, withStalePool(sessionHarness(t, correctSessions)), check), Passed)
		saw(t, runNamed(t, withStalePool(sessionHarness(t, killsAnySession)), check), Failed, "do the IDs of sessions repeat")
	})
}

// withStalePool wraps each Locker of a harness in a stalePool.
func withStalePool(h Harness) Harness {
	var crashes atomic.Int64
	open, crash := h.Open, h.Server.Crash
	h.Server.Crash = func(ctx context.Context) error {
		crashes.Add(1)
		return crash(ctx)
	}
	h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
		l, err := open(ctx, net)
		before := crashes.Load()
		return &stalePool{Locker: l, crashed: func() bool { return crashes.Load() > before }}, err
	}
	return h
}

// stalePool is a correct Locker. After a crash, the first Extend and the first Release of each lease get
// a dead connection.
type stalePool struct {
	locker.Locker
	crashed func() bool // since the Locker was opened
	failed  sync.Map    // by operation and request ID
}

func (p *stalePool) connect(op string, lease locker.Lease) error {
	if !p.crashed() {
		return nil
	}
	if _, repeat := p.failed.LoadOrStore(op+lease.ID, true); repeat {
		return nil
	}
	return &locker.Error{Backend: "pool", Op: op, Key: lease.Key, Err: locker.ErrUnavailable}
}

func (p *stalePool) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	if err := p.connect("extend", lease); err != nil {
		return locker.Lease{}, err
	}
	return p.Locker.Extend(ctx, lease)
}

func (p *stalePool) Release(ctx context.Context, lease locker.Lease) error {
	if err := p.connect("release", lease); err != nil {
		return err
	}
	return p.Locker.Release(ctx, lease)
}
