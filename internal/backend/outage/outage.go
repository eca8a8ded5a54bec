// Package outage decides how patient a backend is with a server that does not serve. Patience belongs
// to the outage, and not to the call:
//
//   - The first calls to meet an outage retry, in case it is a routine event.
//   - Once it has lasted longer than one, it is known. A call that begins then makes a single attempt.
//   - The first reply ends it.
//
// A backend runs each new acquire or inspection in [Tracker.Do], reports each attempt to [Note], and
// consults [Known] before it retries. Renewals and releases stay outside, and keep their own limits.
package outage

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/hint"
	"github.com/locker/locker/internal/pace"
)

// The longest routine events.
const (
	Pause   = pace.Pause
	Restart = pace.Restart
)

const (
	// singleAttempt limits a call in a known outage. It leaves time to replace a silent connection.
	singleAttempt = pace.Silence * 3 / 2
	// probeInterval is the pause between two probes.
	probeInterval = time.Second
)

// ProbeKey is a key that a probe may read.
const ProbeKey = "locker-ping/probe"

var errSilent = fmt.Errorf("%w: the outage continues, and there was no reply within %v", locker.ErrUnavailable, singleAttempt)

// A Tracker knows whether a backend's server is in an outage.
//
// Calls alone cannot tell one long outage from two brief ones with no call in between. Nor can they tell
// a dead server from a slow one, because any caller may leave before its reply. So during an outage, the
// Tracker sends one probe at a time, whatever calls are running.
type Tracker struct {
	Gate *backend.Gate // runs the probes
	// Probe reads ProbeKey. It must not call Do.
	Probe func(context.Context) error
	// Routine returns how long an event that causes err can last and still be routine. Nil means Pause.
	Routine func(err error) time.Duration

	mu        sync.Mutex
	lastReply time.Time
	current   *outage // nil if the server has replied since the latest failure
}

// An outage is a run of failures without a reply in between.
type outage struct {
	began time.Time // when its first request was sent; guarded by Tracker.mu
	known bool      // it has outlasted a routine event; guarded by Tracker.mu
	ended atomic.Bool
}

// A call is what the context of [Tracker.Do] carries.
type call struct {
	tracker *Tracker
	known   *outage // the one that was known when the call began, or that it probes; otherwise nil
}

type callKey struct{}

// Do runs a new call. In a known outage it interrupts a call that gets no reply, unless ctx is marked
// with [hint.Call.Persistent].
func (t *Tracker) Do(ctx context.Context, run func(context.Context) error) error {
	if known := t.knownOutage(); known != nil && !hint.From(ctx).Persistent {
		return t.doOnce(ctx, known, run)
	}
	return run(context.WithValue(ctx, callKey{}, call{tracker: t}))
}

// doOnce runs a call that begins in a known outage.
func (t *Tracker) doOnce(ctx context.Context, known *outage, run func(context.Context) error) error {
	ctx, interrupt := context.WithCancelCause(context.WithValue(ctx, callKey{}, call{t, known}))
	defer interrupt(nil)
	limit := time.AfterFunc(singleAttempt, func() {
		if !known.ended.Load() { // otherwise the call may be waiting for a holder
			interrupt(errSilent)
		}
	})
	defer limit.Stop()

	err := run(ctx)
	interrupted := err != nil && errors.Is(context.Cause(ctx), errSilent)
	switch {
	case !interrupted:
		return err
	case errors.Is(err, locker.ErrRefused):
		return backend.Refused(errSilent)
	}
	return errSilent
}

// Read is like Do for a call that makes one attempt, and notes its result.
func (t *Tracker) Read(ctx context.Context, read func(context.Context) error) error {
	return t.Do(ctx, func(ctx context.Context) error {
		sent := time.Now()
		err := read(ctx)
		Note(ctx, sent, err)
		return err
	})
}

func (t *Tracker) knownOutage() *outage {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current == nil || !t.current.known {
		return nil
	}
	return t.current
}

// Known reports whether ctx's call must not retry: it began in a known outage that has not ended, or it
// is a probe.
func Known(ctx context.Context) bool {
	c, _ := ctx.Value(callKey{}).(call)
	return c.known != nil && !c.known.ended.Load()
}

// Note records the result of an attempt that began at sent. It does nothing outside [Tracker.Do].
func Note(ctx context.Context, sent time.Time, err error) {
	if c, ok := ctx.Value(callKey{}).(call); ok {
		c.tracker.note(sent, err)
	}
}

func (t *Tracker) note(sent time.Time, err error) {
	timedOut := errors.Is(err, context.DeadlineExceeded)
	silent := timedOut && time.Since(sent) > pace.Silence
	switch {
	case silent, errors.Is(err, locker.ErrUnavailable):
		t.noteFailure(sent, err)
	case timedOut, errors.Is(err, context.Canceled): // that proves nothing about the server
	default:
		t.noteReply()
	}
}

func (t *Tracker) noteReply() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastReply = time.Now()
	if t.current != nil {
		t.current.ended.Store(true)
		t.current = nil
	}
}

func (t *Tracker) noteFailure(sent time.Time, err error) {
	routine := Pause
	if t.Routine != nil {
		routine = t.Routine(err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current == nil {
		o := &outage{began: sent}
		if t.lastReply.After(sent) {
			o.began = t.lastReply
		}
		t.current = o
		t.Gate.Go(func(ctx context.Context) { t.probe(ctx, o) })
	}
	t.current.known = time.Since(t.current.began) >= routine
}

// probe asks the server until o has ended. A probe does not retry, but it waits longer than a call, so
// that a server that has only become slow ends the outage too.
func (t *Tracker) probe(ctx context.Context, o *outage) {
	ctx = context.WithValue(ctx, callKey{}, call{t, o})
	for pace.Sleep(ctx, probeInterval) && !o.ended.Load() {
		sent := time.Now()
		attempt, cancel := context.WithTimeout(ctx, Pause)
		err := t.Probe(attempt)
		cancel()
		t.note(sent, err)
	}
}
