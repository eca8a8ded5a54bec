package locker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/locker/locker/internal/pace"
)

// MaxKeys is the largest number of distinct keys that [Client.DoAll] accepts.
const MaxKeys = 64

// DoAll is like [Client.Do] for 1 to [MaxKeys] keys. It runs work with all of the locks or not at all.
// The map passed to work has each key's lock, and so its token.
//
// DoAll ignores duplicates and sorts the keys. It acquires the first key, and then tries all others at
// once, so free keys take two rounds of requests. If one is held, it releases those after it and
// continues one by one. It thus waits only while it holds earlier keys, and calls cannot deadlock each
// other. It starts over if it loses a key meanwhile. [WithWait] limits the wait for all keys together.
// [WithMinHold] and [WithMaxHold] count from the start of the work.
//
// If any lock is lost during the work, the context is canceled. The other locks are held until work
// returns. Then the compensation runs once, for the loss that canceled the context.
// [CompensationTokens] gives it the tokens of all keys.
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
		set := &lockSet{client: c, ctx: ctx, deadline: wait.deadline}
		lost, err := set.acquire(keys, s)
		if err == nil && lost == nil {
			return set, nil
		}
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
	client   *Client
	ctx      context.Context // the caller's, bound to every lock
	deadline time.Time       // of the wait; zero for no limit
	locks    []*Lock
	cancels  []context.CancelFunc
}

// acquire adds all keys. After an error, a loss or an observer's panic, it releases what it has.
func (set *lockSet) acquire(keys []string, s *settings) (lost *LostError, err error) {
	complete := false
	defer func() {
		if !complete {
			set.end(func(_ int, l *Lock) { l.discard(set.ctx) })
		}
	}()
	for err == nil && len(set.locks) < len(keys) {
		err = set.acquireNext(keys[len(set.locks)], s)
		if err == nil && len(set.locks) == 1 && len(keys) > 2 {
			err = set.tryAll(keys[1:], s)
		}
	}
	lost = set.lost()
	complete = err == nil && lost == nil
	return lost, err
}

// settings returns the settings for the next request.
func (set *lockSet) settings(s settings) *settings {
	s.idle = true
	if !set.deadline.IsZero() {
		s.wait = max(time.Until(set.deadline), time.Nanosecond)
	}
	return &s
}

func (set *lockSet) acquireNext(key string, s *settings) error {
	l, err := set.client.acquire(set.ctx, OpDoAll, key, set.settings(*s))
	if err == nil {
		set.add(l)
	}
	return err
}

func (set *lockSet) add(l *Lock) {
	ctx, cancel := l.Bind(set.ctx)
	set.ctx, set.locks, set.cancels = ctx, append(set.locks, l), append(set.cancels, cancel)
}

// tryAll requests keys concurrently without waiting. It adds those before the first that fails, and
// releases the rest. It returns an error only if a second request for that key is pointless.
func (set *lockSet) tryAll(keys []string, s *settings) error {
	c, try, start := set.client, set.settings(*s), time.Now()
	try.noWait = true
	locks, errs := make([]*Lock, len(keys)), make([]error, len(keys))
	concurrently(len(keys), func(i int) {
		if err := c.admit(set.ctx, keys[i], s); err != nil {
			errs[i] = &Error{Op: "acquire", Key: keys[i], Err: err}
			return
		}
		defer c.work.Done()
		locks[i], errs[i] = c.await(set.ctx, keys[i], try)
	})
	took, kept := time.Since(start), 0
	for ; kept < len(keys) && errs[kept] == nil; kept++ {
		set.add(locks[kept])
	}
	surplus := slices.DeleteFunc(locks[kept:], func(l *Lock) bool { return l == nil })
	concurrently(len(surplus), func(i int) { surplus[i].discard(set.ctx) })
	for _, l := range locks[:kept] {
		l.publish(OpDoAll, took)
	}
	if kept == len(keys) {
		return nil
	}
	switch err := errs[kept]; {
	case errors.Is(err, ErrHeld) && set.ctx.Err() == nil:
		if s.noWait && kept > 0 {
			// Another DoAll may have failed on a key of this one, and is about to release the held
			// key. Without a pause, neither would run.
			pace.Sleep(set.ctx, outageBackoff.Min+2*took)
		}
	case errors.Is(err, ErrUnavailable) && !s.noWait && time.Now().Before(set.deadline) && set.ctx.Err() == nil:
	default:
		c.observe(set.ctx, s, Event{Kind: EventAcquire, Op: OpDoAll, Key: keys[kept], Duration: took, Err: err})
		return err
	}
	return nil
}

// concurrently calls f for 0 to n-1 and waits for the calls. If one panics, as an observer may, the
// panic continues in the caller.
func concurrently(n int, f func(i int)) {
	panics := make([]any, n)
	var calls sync.WaitGroup
	for i := range n {
		calls.Go(func() {
			defer func() { panics[i] = recover() }()
			f(i)
		})
	}
	calls.Wait()
	for _, p := range panics {
		if p != nil {
			panic(p)
		}
	}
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
	concurrently(len(set.locks), func(i int) { release(i, set.locks[i]) })
}

// run runs work, releases the locks, and compensates if any was lost.
func (set *lockSet) run(ctx context.Context, work func(context.Context, map[string]*Lock) error) (err error) {
	err = errPanicked // unless work returns
	defer func() {    // runs even if work panics
		losses := make([]*LostError, len(set.locks))
		set.end(func(i int, l *Lock) { losses[i] = l.finish(ctx, err) })
		first := -1
		for i, lost := range losses {
			if lost != nil && (first < 0 || errors.Is(context.Cause(set.ctx), lost)) {
				first = i
			}
		}
		if first >= 0 {
			lost := losses[first]
			err = &DoError{Lost: lost, Work: err, Compensation: set.locks[first].compensate(ctx, lost, err, set.locks)}
		}
	}()
	byKey := make(map[string]*Lock, len(set.locks))
	now := set.client.clock.Now()
	for _, l := range set.locks {
		l.startHold(now)
		byKey[l.key] = l
	}
	return work(set.ctx, byKey)
}
