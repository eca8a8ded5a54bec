// Package outagetest checks a backend against "How long a call can take" in docs/guarantees.md.
package outagetest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
)

// A Subject is a client whose server can fail.
type Subject struct {
	Client *locker.Client
	Rival  *locker.Client // is not affected by the faults

	Freeze func() // makes all connections silent, including new ones
	Refuse func() // closes all connections, and refuses new ones
	Heal   func() // ends either fault, and closes the connections that it has affected
}

// A Row names a kind of backend.
type Row struct {
	Name  string        // a key of rows
	Slack time.Duration // how much longer a call may take in the test
}

// A trial is one call that meets an outage.
type trial struct {
	Subject
	row   string // a key of rows
	slack time.Duration
	key   string
	fault func()
	want  span
}

// Verify makes all calls at once, each on a new Subject.
func (r Row) Verify(t *testing.T, open func() Subject) {
	t.Helper()
	row, ok := rows[r.Name]
	if !ok {
		t.Fatalf("no limits for %q", r.Name)
	}
	var trials []func()
	add := func(name string, silent bool, want span, run func(trial, context.Context) error) {
		if want == (span{}) {
			t.Run(name, func(t *testing.T) { t.Skip("the call takes a minute, so the backend tests it in fake time") })
			return
		}
		s := open()
		tr, state := trial{Subject: s, row: r.Name, slack: r.Slack, key: rand.Text(), fault: s.Refuse, want: want}, "refusing"
		if silent {
			tr.fault, state = s.Freeze, "silent"
		}
		trials = append(trials, func() {
			ctx, cancel := context.WithCancel(t.Context()) // a deadline would make Redis more patient
			defer cancel()
			defer time.AfterFunc(time.Minute, cancel).Stop()
			if err := run(tr, ctx); err != nil {
				t.Errorf("%s on a %s server: %v", name, state, err)
			}
		})
	}
	for silent, want := range map[bool]limits{true: row.silent, false: row.refusing} {
		add("Acquire", silent, want.acquire, trial.acquire)
		add("a waiter", silent, want.waiter, trial.waiter)
		add("Release", silent, want.release, trial.release)
		add("Inspect", silent, want.inspect, trial.inspect)
		add("a handler", silent, handler, trial.handler)
		add("late calls", silent, want.late, trial.lateCalls)
	}
	add("Extend", false, row.refusing.release, trial.extend)

	var running sync.WaitGroup
	for _, run := range trials {
		running.Go(run)
	}
	running.Wait()
}

// judge checks the result of a call that has met the outage since began.
func (tr trial) judge(began time.Time, err error) error {
	if !errors.Is(err, locker.ErrUnavailable) {
		return fmt.Errorf("its result is not an outage: %w", err)
	}
	return tr.want.check(time.Since(began), tr.slack)
}

// begin starts the outage, and returns when it did.
func (tr trial) begin() time.Time {
	began := time.Now()
	tr.fault()
	return began
}

func nothing(context.Context, *locker.Lock) error { return nil }

func (tr trial) try(ctx context.Context) error {
	return tr.Client.Do(ctx, rand.Text(), nothing, locker.WithNoWait())
}

func (tr trial) acquire(ctx context.Context) error {
	began := tr.begin()
	return tr.judge(began, tr.try(ctx))
}

func (tr trial) waiter(ctx context.Context) error {
	if _, err := tr.Rival.Acquire(ctx, tr.key); err != nil {
		return err
	}
	began := make(chan time.Time, 1)
	defer time.AfterFunc(time.Second, func() { began <- tr.begin() }).Stop() // it has found the key held by then
	_, err := tr.Client.Acquire(ctx, tr.key)
	return tr.judge(<-began, err)
}

func (tr trial) release(ctx context.Context) error {
	lock, err := tr.Client.Acquire(ctx, tr.key)
	if err != nil {
		return err
	}
	began := tr.begin()
	err = lock.Release(ctx)
	if tr.freesOnDisconnect() && (err == nil || errors.Is(err, locker.ErrLost)) {
		return nil // the outage has freed the lock, so those results are right too
	}
	return tr.judge(began, err)
}

// extend checks that a manual renewal gets through a restart, even where an acquire does not.
func (tr trial) extend(ctx context.Context) error {
	const restart = 250 * time.Millisecond
	lock, err := tr.Client.Acquire(ctx, tr.key, locker.WithoutHeartbeat())
	if err != nil {
		return err
	}
	tr.fault()
	var healed sync.WaitGroup
	defer healed.Wait()
	healed.Go(func() {
		time.Sleep(restart)
		tr.Heal()
	})
	err = lock.Extend(ctx)
	if tr.freesOnDisconnect() && errors.Is(err, locker.ErrLost) {
		return nil
	}
	return err
}

func (tr trial) freesOnDisconnect() bool {
	return tr.Client.Locker().Capabilities().EarlyFree&locker.EarlyFreeDisconnect != 0
}

func (tr trial) inspect(ctx context.Context) error {
	began := tr.begin()
	_, err := tr.Client.Inspect(ctx, tr.key)
	return tr.judge(began, err)
}

const handlerTime = 2 * time.Second

// handler checks that Do returns when its context ends, and that its release still gets through.
func (tr trial) handler(ctx context.Context) error {
	began := time.Now()
	request, cancel := context.WithTimeout(ctx, handlerTime)
	defer cancel()
	err := tr.Client.Do(request, tr.key, func(context.Context, *locker.Lock) error {
		tr.fault()
		return nil
	}, locker.WithTTL(time.Minute))
	took := time.Since(began)
	if tr.freesOnDisconnect() { // the outage may have ended the lock, and the call with it
		tr.want.least = 0
		if errors.Is(err, locker.ErrLost) {
			err = nil
		}
	}
	if err := errors.Join(err, tr.want.check(took, tr.slack)); err != nil {
		return err
	}
	tr.Heal()
	if err := tr.Rival.Do(ctx, tr.key, nothing, locker.WithWait(15*time.Second)); err != nil {
		return fmt.Errorf("its release did not get through: %w", err)
	}
	return nil
}

// knownAfter leaves time for a probe to fail after the longest routine event.
const knownAfter = 20 * time.Second

// lateCalls checks the calls that begin in an outage which only one earlier call has met, and then the
// first call after it.
func (tr trial) lateCalls(ctx context.Context) error {
	began := tr.begin()
	_ = tr.try(ctx) // acquire judges that one
	time.Sleep(knownAfter - time.Since(began))

	inspect := func(ctx context.Context) error {
		_, err := tr.Client.Inspect(ctx, tr.key)
		return err
	}
	wait := func(ctx context.Context) error { return tr.Client.Do(ctx, tr.key, nothing) }
	var times []time.Duration
	for i, call := range []func(context.Context) error{tr.try, tr.Client.Ping, inspect, wait} {
		began := time.Now()
		err := call(ctx)
		if !errors.Is(err, locker.ErrUnavailable) || errors.Is(err, context.Canceled) {
			return fmt.Errorf("the result of call %d is not just an outage: %w", i, err)
		}
		times = append(times, time.Since(began))
	}
	fastest := tr.want
	if tr.row == advisoryLocks { // a call can share the probe's dial, just before that times out
		fastest.least = 0
	}
	if err := errors.Join(fastest.check(slices.Min(times), 0), tr.want.check(slices.Max(times), tr.slack)); err != nil {
		return fmt.Errorf("of %v: %w", times, err)
	}

	tr.Heal()
	time.Sleep(recoveryTime)
	if err := tr.try(ctx); err != nil {
		return fmt.Errorf("after the outage: %w", err)
	}
	return nil
}

// recoveryTime lets a backend that spaces its dials make the next.
const recoveryTime = 500 * time.Millisecond
