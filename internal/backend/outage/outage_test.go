package outage_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/hint"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/faketime"
)

// A server refuses requests while it is down, and otherwise replies after its latency.
type server struct {
	outage.Tracker
	down     atomic.Bool
	latency  atomic.Int64
	requests atomic.Int64
}

func run(t *testing.T, test func(*testing.T, *server)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		s := new(server)
		s.Gate = backend.NewGate()
		s.Probe = s.request
		defer s.Gate.Wait()
		defer s.Gate.Close()
		test(t, s)
	})
}

func (s *server) request(ctx context.Context) error {
	s.requests.Add(1)
	if s.down.Load() {
		return locker.ErrUnavailable
	}
	pace.Sleep(ctx, time.Duration(s.latency.Load()))
	return ctx.Err()
}

// failFor lets one call meet an outage, and returns when that is d old.
func (s *server) failFor(ctx context.Context, d time.Duration) {
	s.down.Store(true)
	_ = s.Read(ctx, s.request)
	time.Sleep(d)
}

func (s *server) isKnown(ctx context.Context) (known bool) {
	_ = s.Do(ctx, func(ctx context.Context) error {
		known = outage.Known(ctx)
		return nil
	})
	return known
}

const moment = time.Millisecond

func TestOutageIsKnownAfterARoutineEvent(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.failFor(t.Context(), outage.Pause-moment)
		if s.isKnown(t.Context()) {
			t.Error("it is known too soon")
		}
		time.Sleep(2 * moment)
		if !s.isKnown(t.Context()) {
			t.Error("it is not known")
		}
		if s.isKnown(hint.With(t.Context(), persistent)) {
			t.Error("a call that persists is hurried")
		}
	})
}

func TestCallThatBeganEarlyStaysPatient(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		_ = s.Do(t.Context(), func(ctx context.Context) error {
			s.failFor(t.Context(), time.Minute)
			if outage.Known(ctx) || ctx.Err() != nil {
				t.Error("it was hurried")
			}
			return nil
		})
	})
}

func TestImpatientCallsMakeNoOutageKnown(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.latency.Store(int64(4 * time.Second))
		var calls sync.WaitGroup
		defer calls.Wait()
		for i := range 200 {
			calls.Go(func() {
				ctx, cancel := context.WithTimeout(hint.With(t.Context(), persistent), 3*time.Second)
				defer cancel()
				_ = s.Read(ctx, s.request)
			})
			time.Sleep(300 * time.Millisecond)
			if s.isKnown(t.Context()) {
				t.Fatalf("it is known after %d calls", i+1)
			}
		}
	})
}

func TestBriefEventsAreNotOneOutage(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.failFor(t.Context(), 300*time.Millisecond)
		s.down.Store(false)
		time.Sleep(time.Hour)
		if n := s.requests.Load(); n != 2 {
			t.Errorf("got %d requests, want the call and one probe", n)
		}
		s.failFor(t.Context(), 0)
		if s.isKnown(t.Context()) {
			t.Error("the second one is known at once")
		}
	})
}

func TestOutageBeginsAfterTheLatestReply(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		_ = s.Read(t.Context(), func(context.Context) error {
			time.Sleep(2 * outage.Pause)
			_ = s.Read(t.Context(), s.request)
			return locker.ErrUnavailable
		})
		if s.isKnown(t.Context()) {
			t.Error("one slow failure has made an outage known")
		}
	})
}

func TestCallersTimeoutIsNoOutage(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.latency.Store(int64(pace.Silence))
		for range 100 {
			ctx, cancel := context.WithTimeout(t.Context(), pace.Silence/2)
			_ = s.Read(ctx, s.request)
			cancel()
		}
		if s.isKnown(t.Context()) || s.requests.Load() != 100 {
			t.Errorf("known: %t, requests: %d", s.isKnown(t.Context()), s.requests.Load())
		}
	})
}

func TestSlowServerEndsTheOutage(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.failFor(t.Context(), time.Minute)
		s.latency.Store(int64(5 * time.Second))
		s.down.Store(false)
		err := s.Read(t.Context(), func(ctx context.Context) error { return backend.Refused(s.request(ctx)) })
		if !errors.Is(err, locker.ErrUnavailable) || !errors.Is(err, locker.ErrRefused) || errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want a refusal and an outage", err)
		}
		time.Sleep(5 * time.Second)
		if err := s.Read(t.Context(), s.request); err != nil {
			t.Error(err)
		}
	})
}

func TestLateCallThatGetsAReplyMayWait(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.failFor(t.Context(), time.Minute+moment)
		err := s.Do(t.Context(), func(ctx context.Context) error {
			outage.Note(ctx, time.Now(), locker.ErrHeld)
			time.Sleep(time.Minute)
			if outage.Known(ctx) {
				t.Error("the outage has not ended")
			}
			return ctx.Err()
		})
		if err != nil {
			t.Error(err)
		}
	})
}

func persistent(h *hint.Call) { h.Persistent = true }
