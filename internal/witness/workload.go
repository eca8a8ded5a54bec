package witness

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/locker/locker"
)

// Config describes a run.
type Config struct {
	Seed    uint64
	Clients []*locker.Client // each with its own Locker, and a TTL that outlasts Pace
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

// Run plays the workload and judges its refusals. The error reports calls that failed for any other
// reason than ErrHeld.
func Run(ctx context.Context, cfg Config) (Report, error) {
	r := &run{Config: cfg, began: time.Now()}
	release, err := r.fillSemaphore(ctx)
	if err != nil {
		return Report{}, err
	}
	errs := make([]error, len(cfg.Clients)*callersPerClient)
	var callers sync.WaitGroup
	for i := range errs {
		c := &caller{run: r, client: i / callersPerClient, dice: rand.New(rand.NewPCG(cfg.Seed, uint64(i)))}
		callers.Go(func() { errs[i] = c.play(ctx) })
	}
	callers.Wait()
	errs = append(errs, release())
	return r.judge(cfg.Window), errors.Join(errs...)
}

type run struct {
	Config
	history
	began time.Time
}

func (r *run) now() time.Duration { return time.Since(r.began) }

func (r *run) semaphore() string { return r.Prefix + "permits" }

// fillSemaphore takes all permits but one for the whole run, so that a waiter has to find that one.
func (r *run) fillSemaphore(ctx context.Context) (release func() error, err error) {
	var locks []*locker.Lock
	release = func() (err error) {
		for _, l := range locks {
			err = errors.Join(err, l.Release(ctx))
			end := r.now()
			r.addHold(hold{key: l.Key(), end: end, endInClient: end})
		}
		return err
	}
	for range r.Permits - 1 {
		l, err := r.Clients[0].Acquire(ctx, r.semaphore(), locker.WithPermits(r.Permits), locker.WithNoWait())
		if err != nil {
			return nil, errors.Join(fmt.Errorf("take a free permit: %w", err), release())
		}
		locks = append(locks, l)
	}
	return release, nil
}

// caller is a goroutine that makes one call after another.
type caller struct {
	*run
	client int
	dice   *rand.Rand
}

func (c *caller) play(ctx context.Context) error {
	for end := c.now() + c.Duration; c.now() < end; {
		sleep(ctx, c.upTo(c.Pace))
		if err := c.callOnce(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (c *caller) upTo(d time.Duration) time.Duration { return time.Duration(1 + c.dice.Int64N(int64(d))) }

func (c *caller) oneIn(n int) bool { return c.dice.IntN(n) == 0 }

// callOnce makes a random call, and records it.
func (c *caller) callOnce(ctx context.Context) error {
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

	var err error
	made.start = c.now()
	if len(made.keys) > 1 {
		made.end, err = c.lockAll(ctx, made, opts[0])
	} else {
		made.end, err = c.lock(ctx, made, opts)
	}
	if errors.Is(err, locker.ErrHeld) {
		made.refusal, err = err, nil
	}
	c.addCall(made)
	if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, locker.ErrUnavailable) {
		return nil // it timed out behind another caller of its Client
	}
	return err
}

// lockAll holds several keys for a while. It returns the time at which the wait ended.
func (c *caller) lockAll(ctx context.Context, made call, limit locker.Option) (decided time.Duration, err error) {
	ran := false
	err = c.Clients[c.client].DoAll(ctx, made.keys, func(ctx context.Context, _ map[string]*locker.Lock) error {
		ran, decided = true, c.now()
		sleep(ctx, c.upTo(c.Pace/4))
		return nil
	}, limit)
	end := c.now()
	if !ran {
		return end, err
	}
	for _, key := range made.keys {
		c.addHold(hold{client: c.client, key: key, start: decided, end: end, endInClient: end})
	}
	return decided, err
}

// lock holds one key for a while. It returns the time at which the wait ended.
func (c *caller) lock(ctx context.Context, made call, opts []locker.Option) (decided time.Duration, err error) {
	renewed := !c.oneIn(3)
	if !renewed {
		opts = append(opts, locker.WithoutHeartbeat())
	}
	l, err := c.Clients[c.client].Acquire(ctx, made.keys[0], opts...)
	decided = c.now()
	if err != nil {
		return decided, err
	}
	held := hold{client: c.client, key: l.Key(), shared: made.shared, start: decided}
	defer func() { c.addHold(held) }()
	sleep(ctx, c.upTo(c.Pace))
	if !c.Break || !c.oneIn(4) {
		err = l.Release(ctx)
		held.end = c.now()
		held.endInClient = held.end
		return decided, err
	}

	breaker := c.dice.IntN(len(c.Clients))
	err = c.Clients[breaker].Break(ctx, l.Key(), l.Token())
	held.end = c.now()
	held.endInClient = held.end
	sleep(l.Context(), c.upTo(c.Pace)) // the work goes on until it is canceled
	if renewed && breaker != c.client {
		held.endInClient = c.now()
	}
	if released := l.Release(ctx); !errors.Is(released, locker.ErrLost) {
		err = errors.Join(err, released)
	}
	return decided, err
}

func sleep(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-ctx.Done()
}
