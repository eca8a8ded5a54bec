package locker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// MaxKeys is the largest number of distinct keys that [Client.DoAll] accepts.
const MaxKeys = 64

// DoAll is like [Client.Do] for 1 to [MaxKeys] keys. It runs work with all of the locks or not at all.
// The map passed to work has each key's lock, and so its token.
//
// DoAll ignores duplicates and acquires the keys in sorted order, so calls cannot deadlock each other.
// It holds the earlier keys while it waits for the next, and starts over if it loses one meanwhile.
// [WithWait] limits the wait for all keys together.
//
// If any lock is lost during the work, the context is canceled. The other locks are held until work
// returns. Then the compensation runs once, for the loss that canceled the context.
func (c *Client) DoAll(ctx context.Context, keys []string, work func(ctx context.Context, locks map[string]*Lock) error, opts ...DoOption) error {
	keys = slices.Compact(slices.Sorted(slices.Values(keys)))
	s, err := with(c.defaults, opts)
	switch {
	case err != nil:
	case work == nil:
		err = errors.New("the work function is nil")
	case len(keys) == 0 || len(keys) > MaxKeys:
		err = fmt.Errorf("got %d keys: the limit is 1 to %d", len(keys), MaxKeys)
	default:
		err = c.begin(&c.jobs)
	}
	if err != nil {
		return &Error{Op: "do", Err: err}
	}
	defer c.jobs.Done()
	for _, key := range keys {
		if err := s.validateKey(key); err != nil {
			return &Error{Op: "do", Key: key, Err: err}
		}
	}
	set, err := c.acquireAll(ctx, keys, s)
	if err != nil {
		return err
	}
	return set.run(ctx, work)
}

// acquireAll acquires every key, or releases those it has and returns an error.
func (c *Client) acquireAll(ctx context.Context, keys []string, s *settings) (*lockSet, error) {
	wait := within(ctx, c.ctx, s.wait)
	defer wait.end()
	for restarts := 0; ; restarts++ {
		set := &lockSet{ctx: ctx}
		err := set.acquire(c, keys, s, wait.deadline)
		lost := set.lost()
		if err == nil && lost == nil {
			return set, nil
		}
		set.end(func(_ int, l *Lock) { l.discard(ctx) })
		if lost == nil {
			return nil, err
		}
		if s.noWait || !pause(wait, restarts) {
			err = fmt.Errorf("lost (%v) while acquiring the other keys", lost.Reason)
			if lost.Reason == ReasonDisconnected || lost.Reason == ReasonExpired && !s.noHeartbeat {
				err = unavailable(err)
			}
			return nil, c.waitError(wait, lost.Key, err)
		}
	}
}

// lockSet holds the locks of one DoAll.
type lockSet struct {
	ctx     context.Context // the caller's, bound to every lock
	locks   []*Lock
	cancels []context.CancelFunc
}

// acquire adds keys in order until one fails. A zero deadline means no limit.
func (set *lockSet) acquire(c *Client, keys []string, s *settings, deadline time.Time) error {
	for _, key := range keys {
		remaining := *s
		if !deadline.IsZero() {
			remaining.wait = max(time.Until(deadline), time.Nanosecond)
		}
		l, err := c.acquire(set.ctx, key, &remaining)
		if err != nil {
			return err
		}
		ctx, cancel := l.Bind(set.ctx)
		set.ctx, set.locks, set.cancels = ctx, append(set.locks, l), append(set.cancels, cancel)
	}
	return nil
}

// lost returns the loss of one of the locks, or nil.
func (set *lockSet) lost() *LostError {
	for _, l := range set.locks {
		if lost, ok := errors.AsType[*LostError](l.Err()); ok {
			return lost
		}
	}
	return nil
}

// end cancels the context and calls release for all locks concurrently.
func (set *lockSet) end(release func(i int, l *Lock)) {
	for _, cancel := range set.cancels {
		cancel()
	}
	var releases sync.WaitGroup
	for i, l := range set.locks {
		releases.Go(func() { release(i, l) })
	}
	releases.Wait()
}

// run runs work, releases the locks, and compensates if any was lost.
func (set *lockSet) run(ctx context.Context, work func(context.Context, map[string]*Lock) error) (err error) {
	defer func() { // runs even if work panics
		losses := make([]*LostError, len(set.locks))
		set.end(func(i int, l *Lock) { losses[i] = l.finish(ctx) })
		first := -1
		for i, lost := range losses {
			if lost != nil && (first < 0 || errors.Is(context.Cause(set.ctx), lost)) {
				first = i
			}
		}
		if first >= 0 {
			lost := losses[first]
			err = &DoError{Lost: lost, Work: err, Compensation: set.locks[first].compensate(ctx, lost)}
		}
	}()
	byKey := make(map[string]*Lock, len(set.locks))
	for _, l := range set.locks {
		byKey[l.key] = l
	}
	return work(set.ctx, byKey)
}
