package client_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

// recorder keeps each event as a line of text.
type recorder struct {
	mu    sync.Mutex
	lines []string
}

func (r *recorder) option() locker.Option {
	return locker.WithObserver(func(_ context.Context, e locker.Event) {
		line := fmt.Sprintf("%v %s %v", e.Kind, e.Key, e.Duration)
		if e.Reason != 0 {
			line += " " + e.Reason.String()
		}
		if e.Err != nil {
			line += " error"
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.lines = append(r.lines, line)
	})
}

func (r *recorder) list() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lines
}

func TestObserverSeesLocalWaitAndHold(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var events recorder
		_, c := setup(t)
		releaseAfter(t, acquire(t, c), 2*time.Second)
		_, err := c.Acquire(t.Context(), "k", events.option(), locker.WithNoWait())
		matches(t, err, locker.ErrHeld)
		l := acquire(t, c, events.option())
		time.Sleep(4 * time.Second)
		for range 2 {
			matches(t, l.Release(t.Context()), nil)
		}
		equal(t, "events", events.list(), []string{"acquire k 0s error", "acquire k 2s", "renew k 0s", "release k 4s"})
	})
}

func TestWaitEventsEncloseEveryWait(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var events recorder
		_, c := setup(t)
		releaseAfter(t, acquire(t, c), 3*time.Second)
		time.AfterFunc(time.Second, func() {
			equal(t, "events during the wait", events.list(), []string{"wait k 0s"})
		})
		_, err := c.Acquire(t.Context(), "k", events.option(), locker.WithWaitEvents(), locker.WithWait(2*time.Second))
		matches(t, err, locker.ErrHeld)
		l := acquire(t, c, events.option(), locker.WithWaitEvents())
		matches(t, l.Release(t.Context()), nil)
		equal(t, "events", events.list(), []string{
			"wait k 0s", "waitend k 0s", "acquire k 2s error",
			"wait k 0s", "waitend k 0s", "acquire k 1s", "release k 0s",
		})
	})
}

func TestPanicAtEndOfWaitReleasesLock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		_, c := setup(t)
		observer := locker.WithObserver(func(_ context.Context, e locker.Event) {
			if e.Kind == locker.EventWaitEnd {
				panic("observer")
			}
		})
		func() {
			defer func() { equal(t, "panic", recover(), any("observer")) }()
			acquire(t, c, observer, locker.WithWaitEvents())
		}()
		acquire(t, c, locker.WithNoWait())
	})
}

func releaseAfter(t *testing.T, l *locker.Lock, d time.Duration) {
	time.AfterFunc(d, func() { matches(t, l.Release(t.Context()), nil) })
}

func TestObserverSeesEachLossOnce(t *testing.T) {
	for reason := locker.ReasonExpired; reason <= locker.ReasonClosed; reason++ {
		bubble(t, func(t *testing.T) {
			var events recorder
			s, c := setup(t, events.option())
			err := c.Do(t.Context(), "k", func(context.Context, *locker.Lock) error {
				time.Sleep(time.Second)
				equal(t, "Lose", s.store.Lose("k", reason), true)
				return nil
			}, new(undone).option())
			matches(t, err, locker.ErrLost)
			equal(t, "events", events.list(), []string{
				"acquire k 0s", fmt.Sprintf("loss k 1s %v error", reason), fmt.Sprintf("compensate k 0s %v", reason),
			})
		})
	}
}

func TestPlainLockMakesTwoCalls(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, new(recorder).option(), locker.WithMargin(time.Second), locker.WithWait(time.Minute))
		matches(t, c.Do(t.Context(), "k", noWork), nil)
		matches(t, c.Shutdown(t.Context()), nil)
		equal(t, "calls", len(s.calls), 2)
	})
}

func noWork(context.Context, *locker.Lock) error { return nil }

func BenchmarkDo(b *testing.B) {
	run := func(b *testing.B, opts ...locker.Option) {
		c, err := locker.New(membackend.New(), opts...)
		if err != nil {
			b.Fatal(err)
		}
		defer c.Close()
		b.ReportAllocs()
		for b.Loop() {
			if err := c.Do(b.Context(), "k", noWork); err != nil {
				b.Fatal(err)
			}
		}
	}
	b.Run("plain", func(b *testing.B) { run(b) })
	b.Run("observer", func(b *testing.B) { run(b, locker.WithObserver(func(context.Context, locker.Event) {})) })
}

func TestObserverPanicLeaksNoLock(t *testing.T) {
	for _, kind := range []locker.EventKind{locker.EventAcquire, locker.EventRelease} {
		for _, keys := range [][]string{{"k"}, {"a", "k"}, {"a", "b", "k", "z"}} {
			bubble(t, func(t *testing.T) {
				s, c := setup(t, locker.WithObserver(func(_ context.Context, e locker.Event) {
					if e.Kind == kind && e.Key == "k" {
						panic("observer")
					}
				}))
				defer func() {
					equal(t, "panic", recover(), any("observer"))
					equal(t, "locks left", len(s.store.Holdings()), 0)
					matches(t, c.Shutdown(t.Context()), nil)
				}()
				if len(keys) == 1 {
					_ = c.Do(t.Context(), "k", noWork)
				}
				_ = c.DoAll(t.Context(), keys, func(context.Context, lockMap) error { return nil })
			})
		}
	}
}

func TestBlockedObserverIsBounded(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var blocked atomic.Int32
		unblock := make(chan struct{})
		_, c := setup(t, locker.WithObserver(func(_ context.Context, e locker.Event) {
			if e.Kind == locker.EventRenew {
				blocked.Add(1)
				<-unblock
			}
		}))
		l := acquire(t, c)
		time.Sleep(400 * ttl)
		matches(t, l.Err(), nil)
		equal(t, "blocked calls after 1,200 renewals", blocked.Load(), 1024)
		close(unblock)
	})
}

func TestEventsCarryOperationAndWork(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var got []string
		_, c := setup(t, locker.WithObserver(func(_ context.Context, e locker.Event) {
			got = append(got, fmt.Sprint(e.Op, " ", e.Kind, " ", e.Shared, " ", e.Work))
		}))
		fail := func(context.Context, *locker.Lock) error { return errRefused }
		matches(t, acquire(t, c, locker.WithShared()).Release(t.Context()), nil)
		matches(t, c.Do(t.Context(), "k", fail), errRefused)
		matches(t, c.Lead(t.Context(), "k", noWork), nil)
		matches(t, c.DoAll(t.Context(), []string{"k"}, func(context.Context, lockMap) error { return errRefused }), errRefused)
		equal(t, "events", got, []string{
			"acquire acquire true <nil>", "acquire release true <nil>",
			"do acquire false <nil>", "do release false connection refused",
			"lead acquire false <nil>", "lead release false <nil>",
			"doall acquire false <nil>", "doall release false connection refused",
		})
	})
}
