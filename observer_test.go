package locker_test

import (
	"context"
	"fmt"
	"sync"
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
