package casbackend

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend/internal/fairness"
	"github.com/locker/locker/casbackend/internal/recent"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/pace"
)

// Options configures a Backend. The zero value is valid.
type Options struct {
	// Name identifies the backend in errors and Capabilities. The default is "cas".
	Name string
	// PollInterval is the longest pause between a waiter's reads. The default is 300 ms.
	PollInterval time.Duration
	// EarlyFree lists the events in which the store can lose a write that it has confirmed.
	EarlyFree locker.EarlyFree
	// Fencing is the worst event that tokens survive. Tokens are at least the store's time in
	// microseconds, so they survive a loss of data unless its clock is also set back. With a
	// [CoarseClock], that clock must also have advanced since the last grant.
	Fencing locker.Fencing
	// Logger receives a warning if unused records cannot be deleted other than in an outage, or if the
	// store's clock seems too coarse. Nil means [slog.Default].
	Logger *slog.Logger
}

const (
	// defaultPollInterval costs the store about three reads a second for each waiter.
	defaultPollInterval = 300 * time.Millisecond
	// minPollInterval keeps a waiter from reading in a busy loop.
	minPollInterval = time.Millisecond
	// maxClockError catches a CoarseClock that reports in the wrong unit.
	maxClockError = time.Hour
)

// Backend is a [locker.Locker], [locker.Inspector], [locker.Lister], [locker.Breaker] and
// [locker.RecordStore] on a Store. If the Store is a [Renewer], it renews leases in batches.
type Backend struct {
	store   Store
	records locker.RecordStore
	opts    Options
	gate    *backend.Gate
	outages *outage.Tracker

	resolution time.Duration // of a CoarseClock
	allowance  time.Duration // its resolution and skew
	prunes     bool          // records are deleted without a floor

	finished  backend.Finished               // requests that must not be granted again
	released  backend.Finished               // leases that this Backend has released, or may have
	senders   recent.Map[string]             // by the ID of a Transfer's request, the ID whose record it replaces
	abandoned recent.Map[*backend.Abandoned] // by request ID; see granter.go
	received  backend.Received
	fairness  *fairness.Policy
	waiters   waiters
	followers followers
	repeats   repeater // of writes
	clock     clockCheck
	wrote     chan struct{} // holds a value if a record was written since the collector last ran
}

// New returns a Backend on store. If the store is a [Deleter] or a [Pruner], New deletes one batch
// of unused records, so that short-lived programs do their share, and continues in the background
// while the Backend is in use.
func New(ctx context.Context, store Store, opts Options) (*Backend, error) {
	opts.Name = cmp.Or(opts.Name, "cas")
	opts.PollInterval = cmp.Or(opts.PollInterval, defaultPollInterval)
	opts.Logger = cmp.Or(opts.Logger, slog.Default())
	switch {
	case store == nil:
		return nil, backend.Wrap(opts.Name, "open", "", errors.New("the store is nil"))
	case opts.PollInterval < minPollInterval:
		return nil, backend.Wrap(opts.Name, "open", "", errors.New("the poll interval must be at least 1ms"))
	}
	b := &Backend{store: store, opts: opts, gate: backend.NewGate(), wrote: make(chan struct{}, 1)}
	b.outages = &outage.Tracker{Gate: b.gate, Probe: b.probe}
	b.senders.Lifetime = senderLifetime
	b.abandoned.Lifetime = backend.FinishedFor
	b.followers.byKey = make(map[string]*follower)
	rules := fairness.Rules{Poll: opts.PollInterval, NoticeLifetime: b.noticeLifetime(), RecentNotice: retention}
	b.fairness = fairness.New(rules, b.readNotice, b.postInBackground)
	if records, ok := store.(locker.RecordStore); ok {
		b.records = records
	} else {
		b.records = chunks{b}
	}
	if clock, ok := store.(CoarseClock); ok {
		resolution, skew := clock.ClockError()
		if min(resolution, skew) < 0 || max(resolution, skew) > maxClockError {
			return nil, backend.Wrap(opts.Name, "open", "", errors.New("the clock's resolution and skew must not be negative, and must be at most 1h"))
		}
		b.resolution = resolution
		b.allowance = resolution + skew
	}
	b.startCollector(ctx)
	return b, nil
}

// Capabilities implements [locker.Locker].
func (b *Backend) Capabilities() locker.Capabilities {
	_, watches := b.store.(Watcher)
	caps := locker.Capabilities{
		Backend:   b.opts.Name,
		MinTTL:    locker.MinTTL,
		Expiry:    b.opts.PollInterval + 2*b.allowance, // the clock can err in either direction
		EarlyFree: b.opts.EarlyFree,
		Notifies:  watches,
		Fallback:  b.opts.PollInterval,
		Fencing:   b.opts.Fencing,
		Labels:    true,
	}
	if _, ok := b.store.(Streamer); ok {
		caps.Notifies = true
		caps.Fallback = b.maxSilence()
	}
	return caps
}

// Close implements [locker.Locker]. Locks that are still held are left to expire.
func (b *Backend) Close() error {
	first := b.gate.Close()
	b.gate.Wait()
	if closer, ok := b.store.(io.Closer); ok && first {
		_ = closer.Close() // a pool returns errors for connections that were already broken
	}
	return nil
}

// copyRequest returns req with strings of its own. A store's request can outlive the call, and the caller
// may then reuse its memory, so the other methods that take a bare key copy it too.
func copyRequest(req locker.Request) locker.Request {
	req.Key = strings.Clone(req.Key)
	req.ID = strings.Clone(req.ID)
	req.Holder = strings.Clone(req.Holder)
	return req
}

// call runs the body of an exported method and wraps its error.
func (b *Backend) call(ctx context.Context, op, key string, f func(context.Context) error) error {
	return backend.Wrap(b.opts.Name, op, key, b.enter(ctx, f))
}

// callNew is like call for an acquire or an inspection, which are less patient in a known outage.
func (b *Backend) callNew(ctx context.Context, op, key string, f func(context.Context) error) error {
	return b.call(ctx, op, key, func(ctx context.Context) error { return b.outages.Do(ctx, f) })
}

// probe is the Probe of b.outages.
func (b *Backend) probe(ctx context.Context) error {
	_, err := b.store.Get(ctx, outage.ProbeKey)
	return err
}

// enter calls f so that Close can interrupt it.
func (b *Backend) enter(ctx context.Context, f func(context.Context) error) error {
	ctx, leave, err := b.gate.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	err = f(ctx)
	if deadline, ok := ctx.Deadline(); ok && !time.Now().Before(deadline) {
		<-ctx.Done() // a connection's deadline can pass just before the context's
	}
	return backend.Interrupted(ctx, err)
}

// get calls the store's Get, checks the result, and allows for a CoarseClock.
func (b *Backend) get(ctx context.Context, key string) (Entry, error) {
	sent := time.Now()
	e, err := b.store.Get(ctx, key)
	outage.Note(ctx, sent, err)
	if err != nil {
		return e, err
	}
	if err := verifyEntry(e); err != nil {
		return e, err
	}
	if b.resolution == 0 { // the store claims an exact clock
		suspect := b.clock.becameSuspect(e.Now)
		if suspect {
			b.opts.Logger.WarnContext(ctx, "the store's clock seems to count whole seconds, so locks can expire early", "backend", b.opts.Name)
		}
	}
	return b.withAllowance(e), nil
}

// withAllowance moves Written to the latest time at which the write can have happened, so that a
// CoarseClock never makes a record look older than it is.
func (b *Backend) withAllowance(e Entry) Entry {
	e.Written = e.Written.Add(b.allowance)
	return e
}

// put calls the store's Put and checks the result.
func (b *Backend) put(ctx context.Context, key string, old Version, rec Record) (Version, error) {
	version, _, err := b.timedPut(ctx, key, old, rec)
	return version, err
}

// timedPutter is a Store whose writes can wait in a queue, which need not count against their TTLs.
type timedPutter interface {
	// TimedPut is like Put. It also returns a time that MUST precede the sending of the write.
	TimedPut(ctx context.Context, key string, old Version, rec Record) (_ Version, start time.Time, _ error)
}

// timedPut is like put, and also returns the time from which a holder may count the TTL.
func (b *Backend) timedPut(ctx context.Context, key string, old Version, rec Record) (version Version, start time.Time, err error) {
	b.wakeCollector()
	if store, ok := b.store.(timedPutter); ok {
		version, start, err = store.TimedPut(ctx, key, old, rec)
	} else {
		start = time.Now()
		version, err = b.store.Put(ctx, key, old, rec)
	}
	isNew := version != "" && version != old
	if err == nil && !isNew {
		err = violation("Put returned an empty or unchanged version")
	}
	return version, start, err
}

// attemptTimeout limits a read and the write that is based on it. It frees a waiter from a dead
// connection. It is also shorter than retention, so no other holder's record can be both written and
// deleted during an attempt that succeeds.
const attemptTimeout = 10 * time.Second

var errTimeout = backend.Unavailable(errors.New("the store did not reply in time"))

// update reads the key and calls decide, which may write it. It starts over after a conflict, and
// after a transient error, so decide must recognize the effect of its own earlier write.
func (b *Backend) update(ctx context.Context, key string, decide func(context.Context, Entry) error) error {
	return b.repeats.do(ctx, func(ctx context.Context) error { return b.contend(ctx, key, decide) })
}

// conflictPause is the first pause between writers that keep colliding: about one nearby round trip.
const conflictPause = 2 * time.Millisecond

// unanswered is the error of a context that has ended while the store was silent.
type unanswered struct{ error }

func (u unanswered) Unwrap() error { return u.error }

// contend makes attempts until one meets no conflict: the second at once, and then with a growing pause.
// It gives up if the conflicts go on although the record that it reads does not change.
func (b *Backend) contend(ctx context.Context, key string, decide func(context.Context, Entry) error) error {
	var last Entry
	changedAt := time.Now()
	for retry := 0; ctx.Err() == nil; retry++ {
		sent := time.Now()
		err := b.attempt(ctx, key, func(ctx context.Context, e Entry) error {
			if e.Version != last.Version || e.Token != last.Token {
				last = e
				changedAt = time.Now()
			}
			return decide(ctx, e)
		})
		interrupted := ctx.Err() != nil && errors.Is(err, ctx.Err())
		switch {
		case interrupted && time.Since(sent) > pace.Silence:
			return unanswered{err}
		case !errors.Is(err, ErrConflict):
			return err
		case time.Since(changedAt) > attemptTimeout:
			return errStaleReads
		}
		delay := backoffFromZero(retry, conflictPause, b.opts.PollInterval)
		pace.Sleep(ctx, jitter(delay))
	}
	return ctx.Err()
}

// attempt reads the key once and calls decide, all within attemptTimeout.
func (b *Backend) attempt(ctx context.Context, key string, decide func(context.Context, Entry) error) error {
	return within(ctx, attemptTimeout, func(ctx context.Context) error {
		entry, err := b.get(ctx, key)
		if err != nil {
			return err
		}
		return decide(ctx, entry)
	})
}

// within calls f with a timeout. It discards a late result, even a success.
func within(ctx context.Context, timeout time.Duration, f func(context.Context) error) error {
	deadline := time.Now().Add(timeout)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	err := f(ctx)
	if time.Now().Before(deadline) {
		return err
	}
	return errTimeout
}
