package casbackend

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend/internal/fairness"
)

// handler is a process whose goroutines serve one request after another under the key "k".
type handler struct {
	goroutines int
	work       time.Duration
	limit      time.Duration // of each request
	canceled   bool          // the request has no deadline, and is canceled at its limit
	try        bool          // it does not wait for the key
	manual     bool          // it calls Acquire and Release, and not Do
}

func (h handler) newRequest(ctx context.Context) (context.Context, context.CancelFunc) {
	if !h.canceled {
		return context.WithTimeout(ctx, h.limit)
	}
	ctx, cancel := context.WithCancel(ctx)
	time.AfterFunc(h.limit, cancel)
	return ctx, cancel
}

// serve reports whether a request has succeeded within its limit.
func (h handler) serve(f fixture, client *locker.Client) bool {
	ctx, cancel := h.newRequest(f.Context())
	defer cancel()
	if !h.manual {
		err := client.Do(ctx, "k", func(context.Context, *locker.Lock) error { time.Sleep(h.work); return nil })
		return err == nil && ctx.Err() == nil
	}
	lock, err := client.Acquire(ctx, "k")
	if err != nil {
		return false
	}
	time.Sleep(h.work)
	return lock.Release(ctx) == nil && ctx.Err() == nil
}

// start runs the process until stop is called, which returns how many requests have failed.
func (h handler) start(f fixture) (stop func() (failed int32)) {
	var opts []locker.Option
	if h.try {
		opts = append(opts, locker.WithNoWait())
	}
	client, err := locker.New(f.open(&distant{Store: f.store}), opts...)
	f.want(err, nil)
	var stopped atomic.Bool
	var failed atomic.Int32
	var loops sync.WaitGroup
	for range h.goroutines {
		loops.Go(func() {
			for !stopped.Load() {
				if !h.serve(f, client) {
					failed.Add(1)
					time.Sleep(ms)
				}
			}
		})
	}
	return func() int32 {
		stopped.Store(true)
		loops.Wait()
		f.want(client.Close(), nil)
		return failed.Load()
	}
}

const ms = time.Millisecond

var handlers = []handler{
	{goroutines: 1, work: 750 * ms, limit: time.Second},
	{goroutines: 1, work: 750 * ms, limit: time.Second, manual: true},
	{goroutines: 1, work: 50 * ms, limit: 250 * ms},
	{goroutines: 3, work: 50 * ms, limit: 250 * ms},
	{goroutines: 1, work: 50 * ms, limit: 250 * ms, canceled: true},
	{goroutines: 1, work: 50 * ms, limit: 250 * ms, canceled: true, manual: true},
	{goroutines: 1, work: 50 * ms, limit: 250 * ms, canceled: true, try: true},
	{goroutines: 1, work: 750 * ms, limit: time.Second, canceled: true}, // the pause fits, and then the work does not
	{goroutines: 3, work: 50 * ms, limit: 250 * ms, canceled: true},
}

func TestPausesCostALoneProcessAtMostOneCall(t *testing.T) {
	for _, h := range handlers {
		t.Run(fmt.Sprintf("%+v", h), func(t *testing.T) {
			run(t, func(f fixture) {
				stop := h.start(f)
				time.Sleep(time.Minute)
				var allowed int32
				if h.canceled {
					allowed = int32(h.goroutines) // one pause delays all calls that are queued behind it
				}
				if failed := stop(); failed > allowed {
					f.Errorf("%d requests failed or were late, want at most %d", failed, allowed)
				}
			})
		})
	}
}

func TestHandlerYieldsToWaiter(t *testing.T) {
	for _, h := range handlers {
		t.Run(fmt.Sprintf("%+v", h), func(t *testing.T) {
			run(t, func(f fixture) {
				defer h.start(f)()
				waiter := f.open(&distant{Store: f.store, delay: ms})
				time.Sleep(2 * waiter.fairness.TurnLength()) // so that it has lost its one call
				lease, err := f.acquireWithin(waiter, 20*waiter.fairness.TurnLength())
				f.want(err, nil)
				f.want(waiter.Release(f.Context(), lease), nil)
			})
		})
	}
}

// retakeUntilPauseIsOwed returns a lock whose Acquire has had no time for the pause of its turn.
func retakeUntilPauseIsOwed(f fixture, client *locker.Client) *locker.Lock {
	first, err := client.Acquire(f.Context(), "k")
	f.want(err, nil)
	time.Sleep(f.b.fairness.TurnLength())
	f.want(first.Release(f.Context()), nil)
	second, err := client.Acquire(f.Context(), "k", locker.WithNoWait())
	f.want(err, nil)
	return second
}

func TestPauseInReleaseEndsWithItsCaller(t *testing.T) {
	for name, c := range map[string]struct {
		ctx         func(fixture, *locker.Lock) context.Context
		least, most time.Duration
	}{
		"the lock's own context": {
			func(_ fixture, l *locker.Lock) context.Context { return l.Context() },
			defaultPollInterval, defaultPollInterval,
		},
		"a deadline": {
			func(f fixture, _ *locker.Lock) context.Context {
				ctx, cancel := context.WithTimeout(f.Context(), 100*ms)
				f.Cleanup(cancel)
				return ctx
			},
			25 * ms, 50 * ms,
		},
		"a cancellation": {
			func(f fixture, _ *locker.Lock) context.Context {
				ctx, cancel := context.WithCancel(f.Context())
				time.AfterFunc(100*ms, cancel)
				return ctx
			},
			100 * ms, 100*ms + fairness.PauseStep,
		},
	} {
		run(t, func(f fixture) {
			client, err := locker.New(f.b)
			f.want(err, nil)
			defer client.Close()
			lock := retakeUntilPauseIsOwed(f, client)
			start := time.Now()
			f.want(lock.Release(c.ctx(f, lock)), nil)
			if took := time.Since(start); took < c.least || took > c.most {
				f.Errorf("%s: Release took %v, want %v to %v", name, took, c.least, c.most)
			}
		})
	}
}

// Such calls do not fail because of a pause, so the process must go on making them.
func TestWorkThatRunsUntilItIsCanceledKeepsItsPauses(t *testing.T) {
	run(t, func(f fixture) {
		client, err := locker.New(f.b)
		f.want(err, nil)
		defer client.Close()
		const turns = 10
		pauses := 0
		for end := time.Now().Add(turns * f.b.fairness.TurnLength()); time.Now().Before(end); {
			ctx, cancel := handler{limit: time.Second, canceled: true}.newRequest(f.Context())
			start := time.Now()
			f.want(client.Do(ctx, "k", func(ctx context.Context, _ *locker.Lock) error {
				if time.Since(start) >= defaultPollInterval {
					pauses++
				}
				<-ctx.Done()
				return nil
			}), nil)
			cancel()
		}
		if pauses < turns-2 {
			f.Errorf("the process paused %d times in %d turns", pauses, turns)
		}
	})
}

// A client that hangs up must not end the pauses for all later calls.
func TestStrayCancellationKeepsThePauses(t *testing.T) {
	run(t, func(f fixture) {
		client, err := locker.New(f.b)
		f.want(err, nil)
		defer client.Close()
		long := handler{work: f.b.fairness.TurnLength(), limit: time.Hour, canceled: true}
		stray := handler{limit: 10 * ms, canceled: true}
		if !long.serve(f, client) || stray.serve(f, client) {
			f.Fatal("the second call was not canceled in a pause")
		}
		start := time.Now()
		long.serve(f, client)
		if paused := time.Since(start) - long.work; paused != defaultPollInterval {
			f.Errorf("the next call paused for %v, want %v", paused, defaultPollInterval)
		}
	})
}

// Later calls are too brief to show that their callers would wait longer than the one that hung up.
func TestPausesResumeAfterAStrayCancellation(t *testing.T) {
	run(t, func(f fixture) {
		f.b.fairness.Limits.Lifetime = 2 * f.b.fairness.TurnLength()
		client, err := locker.New(f.b)
		f.want(err, nil)
		defer client.Close()
		long := handler{work: f.b.fairness.TurnLength(), limit: time.Hour, canceled: true}
		stray := handler{limit: 20 * ms, canceled: true}
		if !long.serve(f, client) || stray.serve(f, client) {
			f.Fatal("the second call was not canceled in a pause")
		}
		brief := handler{work: 15 * ms, limit: time.Hour, canceled: true}
		for end := time.Now().Add(3 * f.b.fairness.Limits.Lifetime); time.Now().Before(end); {
			start := time.Now()
			brief.serve(f, client)
			if time.Since(start) >= defaultPollInterval {
				return
			}
		}
		f.Error("the process no longer pauses")
	})
}

// Its tries are so rare that each notice belongs to a turn that has ended before the next try.
func TestProcessThatKeepsBeingRefusedGetsWholePauses(t *testing.T) {
	run(t, func(f fixture) {
		client, err := locker.New(f.b)
		f.want(err, nil)
		defer client.Close()
		f.b.fairness.Limits.Put("k", 100*ms)
		earlier := f.acquire(f.b, "k")
		f.rival.postNotice(f.Context(), "k", earlier.Token)
		f.want(f.b.Release(f.Context(), earlier), nil)
		time.Sleep(defaultPollInterval)

		handler{work: f.b.fairness.TurnLength(), limit: time.Hour, canceled: true}.serve(f, client)
		start := time.Now()
		handler{limit: time.Hour, canceled: true}.serve(f, client)
		if paused := time.Since(start); paused != defaultPollInterval {
			f.Errorf("the call paused for %v, want %v", paused, defaultPollInterval)
		}
	})
}
