package locker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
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
	for i, key := range keys {
		keys[i] = strings.Clone(key)
	}
	s, err := with(c.defaults, opts)
	switch {
	case err != nil:
	case work == nil:
		err = errors.New("the work function is nil")
	case len(keys) == 0 || len(keys) > MaxKeys:
		err = fmt.Errorf("got %d keys: the limit is 1 to %d", len(keys), MaxKeys)
	default:
		err = c.begin(&c.doCalls)
	}
	if err != nil {
		return &Error{Op: "do", Err: err}
	}
	defer c.doCalls.Done()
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

// acquireAll acquires every key, or releases those it has and returns an error. It starts over if a
// lock is lost before it has them all.
func (c *Client) acquireAll(ctx context.Context, keys []string, s *settings) (*lockSet, error) {
	wait := within(ctx, c.ctx, s.wait)
	defer wait.end()
	for restarts := 0; ; restarts++ {
		set := &lockSet{client: c, caller: ctx, ctx: ctx, deadline: wait.deadline}
		lost, err := set.acquire(keys, s)
		if err == nil && lost == nil {
			return set, nil
		}
		if lost == nil {
			return nil, err
		}
		if s.noWait || !pause(wait, restarts) {
			return nil, c.waitError(wait, lost.Key, lostWhileAcquiring(lost, s))
		}
	}
}

// lostWhileAcquiring returns the error of a DoAll that lost a lock and cannot start over. It does not
// match ErrLost, because the work has not run.
func lostWhileAcquiring(lost *LostError, s *settings) error {
	err := fmt.Errorf("lost (%v) while acquiring the other keys", lost.Reason)
	if cause := lost.cause(); cause != "" {
		err = fmt.Errorf("%w: %s", err, cause)
	}
	renewalsFailed := lost.Reason == ReasonExpired && !s.noHeartbeat
	if renewalsFailed || lost.Reason == ReasonDisconnected {
		return unavailable(err)
	}
	return err
}

// lockSet holds the locks of one DoAll.
type lockSet struct {
	client   *Client
	caller   context.Context      // as it was passed to DoAll
	ctx      context.Context      // the caller's, bound to every lock so far
	deadline time.Time            // of the wait; zero for no limit
	locks    []*Lock              // of the first len(locks) keys, in their order
	cancels  []context.CancelFunc // undo the bindings of ctx
}

// acquire adds all keys. After an error, a loss or an observer's panic, it releases what it has.
func (set *lockSet) acquire(keys []string, s *settings) (lost *LostError, err error) {
	complete := false
	defer func() {
		if !complete {
			set.end(func(_ int, l *Lock) { l.discard(set.caller) })
		}
	}()
	err = set.acquireInOrder(keys, s)
	lost = set.lost()
	complete = err == nil && lost == nil
	return lost, err
}

// acquireInOrder waits for the first key, tries the others at once, and then waits for each that is
// still missing.
func (set *lockSet) acquireInOrder(keys []string, s *settings) error {
	if err := set.acquireNext(keys[0], s); err != nil {
		return err
	}
	if others := keys[1:]; len(others) > 1 { // trying a single key first would save nothing
		if err := set.tryAll(others, s); err != nil {
			return err
		}
	}
	for _, key := range keys[len(set.locks):] {
		if err := set.acquireNext(key, s); err != nil {
			return err
		}
	}
	return nil
}

// settings returns the settings for the next request, which gets what is left of the wait.
func (set *lockSet) settings(s settings) *settings {
	s.postponesHold = true
	if !set.deadline.IsZero() {
		s.wait = max(time.Until(set.deadline), time.Nanosecond) // zero would mean no limit
	}
	return &s
}

// acquireNext waits for one key and adds its lock.
func (set *lockSet) acquireNext(key string, s *settings) error {
	l, err := set.client.acquire(set.ctx, OpDoAll, key, set.settings(*s))
	if err == nil {
		set.add(l)
	}
	return err
}

// add appends a lock, whose loss then cancels set.ctx.
func (set *lockSet) add(l *Lock) {
	ctx, cancel := l.Bind(set.ctx)
	set.ctx = ctx
	set.locks = append(set.locks, l)
	set.cancels = append(set.cancels, cancel)
}

// rivalReleaseDelay is how long a DoAll leaves another to release its surplus keys, besides the time
// that the requests take. It allows for a rival that started a little later.
const rivalReleaseDelay = 50 * time.Millisecond

// tryAll requests keys concurrently without waiting. It adds those before the first that fails, and
// releases the rest. It returns an error only if a second request for that key is pointless.
func (set *lockSet) tryAll(keys []string, s *settings) error {
	start := time.Now()
	locks, errs := set.requestAll(keys, s)
	took := time.Since(start)

	kept := 0
	for kept < len(keys) && errs[kept] == nil {
		set.add(locks[kept])
		kept++
	}
	// Waiting for a key while holding later ones could deadlock with another DoAll.
	surplus := slices.DeleteFunc(locks[kept:], func(l *Lock) bool { return l == nil })
	concurrently(len(surplus), func(i int) { surplus[i].discard(set.caller) })
	for _, l := range locks[:kept] {
		l.publish(OpDoAll, took)
	}
	if kept == len(keys) {
		return nil
	}

	err := errs[kept]
	if !set.worthRepeating(err, s) {
		set.client.observe(set.ctx, s, Event{Kind: EventAcquire, Op: OpDoAll, Key: keys[kept], Duration: took, Err: err})
		return err
	}
	// Another DoAll may have failed on a key that this one has just kept, and is about to release the
	// held key. If this call does not wait, then without a pause neither would run.
	mayHaveCollided := errors.Is(err, ErrHeld) && kept > 0
	if s.noWait && mayHaveCollided {
		pace.Sleep(set.ctx, rivalReleaseDelay+2*took) // its acquires, then its releases
	}
	return nil
}

// requestAll tries each key once, all at the same time. The observer does not see the locks yet,
// because some may be released again.
func (set *lockSet) requestAll(keys []string, s *settings) ([]*Lock, []error) {
	c := set.client
	once := set.settings(*s)
	once.noWait = true
	locks := make([]*Lock, len(keys))
	errs := make([]error, len(keys))
	concurrently(len(keys), func(i int) {
		if err := c.admit(set.ctx, keys[i], s); err != nil {
			errs[i] = &Error{Op: "acquire", Key: keys[i], Err: err}
			return
		}
		defer c.work.Done()
		locks[i], errs[i] = c.await(set.ctx, keys[i], once)
	})
	return locks, errs
}

// worthRepeating reports whether a key that tryAll failed to get should be requested on its own.
func (set *lockSet) worthRepeating(err error, s *settings) bool {
	switch {
	case set.ctx.Err() != nil:
		return false
	case errors.Is(err, ErrHeld):
		return true
	}
	// As in Do, an outage is retried only within a wait that the caller has set.
	waitRemains := !s.noWait && time.Now().Before(set.deadline)
	return waitRemains && errors.Is(err, ErrUnavailable)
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
		repanic(p)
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
		err = set.finish(ctx, err)
	}()
	byKey := make(map[string]*Lock, len(set.locks))
	now := set.client.clock.Now()
	for _, l := range set.locks {
		l.startHold(now)
		byKey[l.key] = l
	}
	return work(set.ctx, byKey)
}

// finish releases the locks after work that returned workErr, and returns the result of DoAll.
func (set *lockSet) finish(ctx context.Context, workErr error) error {
	losses := make([]*LostError, len(set.locks))
	set.end(func(i int, l *Lock) { losses[i] = l.finish(ctx, workErr) })

	// Report the loss that canceled the work. If none did, report the first in the order of the keys.
	const none = -1
	reported := none
	for i, lost := range losses {
		if lost == nil {
			continue
		}
		canceledWork := errors.Is(context.Cause(set.ctx), lost)
		if canceledWork || reported == none {
			reported = i
		}
	}
	if reported == none {
		return workErr
	}
	lost := losses[reported]
	compensationErr := set.locks[reported].compensate(ctx, lost, workErr, set.locks)
	return &DoError{Lost: lost, Work: workErr, Compensation: compensationErr}
}
