package witness

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
)

// Config describes a run.
type Config struct {
	Seed    uint64
	Clients []*locker.Client // each with its own Locker
	TTL     time.Duration    // of those Clients
	Prefix  string           // of all keys
	Permits int              // of the semaphore, at least 2
	// Pace is the longest wait, hold or pause. No call starts after Duration.
	Pace, Duration time.Duration
	// Window is how close to the end of a refused call its witness must be.
	Window time.Duration
	// Break makes the Clients break some locks, their own and each other's.
	Break bool
}

// callersPerClient is low, because a false refusal shows only when few others want the key.
const callersPerClient = 2

// Run plays the workload and judges its refusals.
func Run(ctx context.Context, cfg Config) Report {
	r := &run{Config: cfg, began: time.Now()}
	release := r.fillSemaphore(ctx)
	var callers sync.WaitGroup
	for i := range len(cfg.Clients) * callersPerClient {
		c := &caller{run: r, client: i / callersPerClient, dice: rand.New(rand.NewPCG(cfg.Seed, uint64(i)))}
		callers.Go(func() { c.play(ctx) })
	}
	callers.Wait()
	release()
	return r.judge(cfg.Window)
}

type run struct {
	Config
	history
	began time.Time
}

func (r *run) now() time.Duration { return time.Since(r.began) }

func (r *run) semaphore() string { return r.Prefix + "permits" }

// settled returns the time until which a call that has just returned err may keep others out. It
// records a failure, after which a grant may be left to expire.
func (r *run) settled(err error) time.Duration {
	if err == nil {
		return r.now()
	}
	r.addFailure(err)
	return r.now() + 2*r.TTL
}

// fillSemaphore takes all permits but one for the whole run, so that a waiter has to find that one.
func (r *run) fillSemaphore(ctx context.Context) (release func()) {
	var locks []*locker.Lock
	for range r.Permits - 1 {
		made := call{keys: []string{r.semaphore()}, permits: r.Permits, how: "no wait", start: r.now()}
		l, err := r.Clients[0].Acquire(ctx, r.semaphore(), locker.WithPermits(r.Permits), locker.WithNoWait())
		r.finish(made, err)
		if err == nil {
			locks = append(locks, l)
		}
	}
	return func() {
		for _, l := range locks {
			end := r.settled(l.Release(ctx))
			r.addHold(hold{key: l.Key(), end: end, endInClient: end})
		}
	}
}

// finish records a call whose wait has just ended with err.
func (r *run) finish(made call, err error) {
	timedOutInQueue := errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, locker.ErrUnavailable)
	if errors.Is(err, locker.ErrHeld) || timedOutInQueue {
		made.refusal, err = err, nil
	}
	made.end = r.settled(err)
	r.addCall(made)
}

// caller is a goroutine that makes one call after another.
type caller struct {
	*run
	client int
	dice   *rand.Rand
}

func (c *caller) play(ctx context.Context) {
	for end := c.now() + c.Duration; c.now() < end && ctx.Err() == nil; {
		pace.Sleep(ctx, c.upTo(c.Pace))
		c.callOnce(ctx)
	}
}

func (c *caller) upTo(d time.Duration) time.Duration {
	return time.Duration(1 + c.dice.Int64N(int64(d)))
}

func (c *caller) oneIn(n int) bool { return c.dice.IntN(n) == 0 }

// callOnce makes a random call, and records it.
func (c *caller) callOnce(ctx context.Context) {
	plain := []string{c.Prefix + "a", c.Prefix + "b", c.Prefix + "c"}
	made := call{client: c.client, keys: []string{plain[c.dice.IntN(len(plain))]}, permits: 1, how: "no wait"}
	opts := []locker.Option{locker.WithNoWait()}
	if !c.oneIn(3) {
		wait := c.Pace/4 + c.upTo(c.Pace*3/4)
		made.how, opts[0] = fmt.Sprint("wait ", wait), locker.WithWait(wait)
	}
	switch kind := c.dice.IntN(10); {
	case kind == 0:
		made.keys = plain
	case kind <= 3:
		made.keys, made.permits = []string{c.semaphore()}, c.Permits
		opts = append(opts, locker.WithPermits(c.Permits))
	case kind <= 5 && c.Clients[c.client].Locker().Capabilities().Shared:
		made.shared = true
		opts = append(opts, locker.WithShared())
	}
	made.start = c.now()
	if len(made.keys) > 1 {
		c.lockAll(ctx, made, opts[0])
	} else {
		c.lock(ctx, made, opts)
	}
}

// lockAll holds several keys for a while.
func (c *caller) lockAll(ctx context.Context, made call, limit locker.Option) {
	ran := false
	var granted time.Duration
	err := c.Clients[c.client].DoAll(ctx, made.keys, func(ctx context.Context, _ map[string]*locker.Lock) error {
		ran, granted = true, c.now()
		c.finish(made, nil)
		pace.Sleep(ctx, c.upTo(c.Pace/4))
		return nil
	}, limit)
	if !ran {
		c.finish(made, err)
		return
	}
	end := c.settled(err)
	for _, key := range made.keys {
		c.addHold(hold{client: c.client, key: key, start: granted, end: end, endInClient: end})
	}
}

// lock holds one key for a while, and then releases it or has it broken.
func (c *caller) lock(ctx context.Context, made call, opts []locker.Option) {
	length := c.upTo(c.Pace)
	renewed := !c.oneIn(3) || length > c.TTL/2
	if !renewed {
		opts = append(opts, locker.WithoutHeartbeat())
	}
	l, err := c.Clients[c.client].Acquire(ctx, made.keys[0], opts...)
	held := hold{client: c.client, shared: made.shared, start: c.now()}
	c.finish(made, err)
	if err != nil {
		return
	}
	held.key = l.Key()
	pace.Sleep(ctx, length)
	if !made.shared && c.oneIn(5) && c.handOver(ctx, l, held) {
		return
	}
	if !c.Break || !c.oneIn(4) {
		held.end = c.settled(l.Release(ctx))
		held.endInClient = held.end
		c.addHold(held)
		return
	}

	breaker := c.dice.IntN(len(c.Clients))
	held.end = c.settled(c.Clients[breaker].Break(ctx, l.Key(), l.Token()))
	held.endInClient = held.end
	pace.Sleep(l.Context(), c.upTo(c.Pace)) // the work goes on until it is canceled
	if renewed && breaker != c.client {
		held.endInClient = max(held.end, c.now())
	}
	_ = l.Release(ctx) // reports the loss
	c.addHold(held)
}

// handOver passes a lock to a random Client, which releases it. It returns false if the backend cannot.
func (c *caller) handOver(ctx context.Context, l *locker.Lock, held hold) bool {
	ticket, err := l.Detach(ctx, c.TTL)
	if errors.Is(err, errors.ErrUnsupported) {
		return false
	}
	if err == nil {
		pace.Sleep(ctx, c.upTo(min(c.Pace, c.TTL)/4))
		err = c.Clients[c.dice.IntN(len(c.Clients))].DoAttached(ctx, ticket, func(ctx context.Context, _ *locker.Lock) error {
			pace.Sleep(ctx, c.upTo(c.Pace/4))
			return nil
		})
	}
	held.end = c.settled(err)
	held.endInClient = held.end
	c.addHold(held)
	return true
}
