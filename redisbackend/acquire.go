package redisbackend

import (
	"context"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/redisbackend/internal/notify"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/waiting"
)

// fastPollTime is how long a waiter polls quickly after it has missed a wake-up and lost its place.
const fastPollTime = 5 * time.Second

// Acquire implements [locker.Locker].
func (b *Backend) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	return b.core.acquire(ctx, req, func(ctx context.Context, g *grant) (locker.Lease, error) {
		var wake chan struct{}
		if !req.NoWait {
			wake = make(chan struct{}, 1)
		}
		b.hub.Add(req.ID, notify.Watcher{Key: req.Key, Wake: wake, Lost: req.Lost})
		w := waiter{backend: b, req: req}
		loop := waiting.Loop{Poll: w.poll, Wake: wake, Quorum: 1, Failover: b.router.Failover().Automatic}
		out, err := loop.Run(ctx)
		if err != nil {
			b.hub.Remove(req.ID)
			return locker.Lease{}, err
		}
		b.hub.Granted(req.ID)
		g.stray = out.Stray
		return out.Lease, nil
	})
}

type waiter struct {
	backend  *Backend
	req      locker.Request
	requeued time.Time // when it last found that it had lost its place
}

func (w *waiter) poll(ctx context.Context, mode script.Mode) (waiting.Outcome, error) {
	b := w.backend
	res, err := b.router.Do(ctx, b.core.store.Acquire(w.req, mode))
	switch {
	case err != nil:
		return waiting.Outcome{}, err
	case res.Status == script.Finished:
		return waiting.Outcome{}, waiting.ErrFinished
	case res.Status == script.OK:
		return waiting.Outcome{Lease: script.Lease(w.req, res.Token, res.Sent), Stray: res.Stray}, nil
	case res.Status == script.Queued && mode == script.Poll:
		w.requeued = time.Now()
	}
	delay := waiting.Delay(res.Remaining, res.Position)
	if !b.core.caps.Notifies || b.hub.Refused() || time.Since(w.requeued) < fastPollTime {
		delay = min(delay, waiting.FastPoll)
	}
	held := &locker.HeldError{Key: w.req.Key, Holder: res.Label, Remaining: res.Remaining}
	return waiting.Outcome{Refusal: held, Delay: delay, Stray: res.Stray}, nil
}

// Acquire implements [locker.Locker].
func (r *Redlock) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	return r.core.acquire(ctx, req, func(ctx context.Context, g *grant) (lease locker.Lease, err error) {
		lease, g.claim, err = r.group.Acquire(ctx, req, !r.core.caps.Notifies)
		return lease, err
	})
}

func (c *core) acquire(
	ctx context.Context, req locker.Request, wait func(context.Context, *grant) (locker.Lease, error),
) (lease locker.Lease, err error) {
	err = c.run(ctx, "acquire", req.Key, func(ctx context.Context) error {
		if err := req.Validate(); err != nil {
			return err
		}
		g := &grant{owner: c}
		if lease, err = wait(ctx, g); err == nil {
			lease.State = g
		}
		return err
	})
	return lease, err
}
