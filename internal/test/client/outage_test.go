package client_test

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

func matches(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got error %v, want %v", err, want)
	}
}

func isOutage(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, locker.ErrUnavailable) || errors.Is(err, locker.ErrHeld) {
		t.Errorf("got error %v, want ErrUnavailable and not ErrHeld", err)
	}
}

// rival returns a Client that stands for another process on the same store.
func (s *spy) rival(opts ...locker.Option) *locker.Client {
	return newClient(s.t, s.store.Locker(), opts...)
}

// outage makes the store unavailable between two offsets from now.
func (s *spy) outage(from, to time.Duration) {
	time.AfterFunc(from, func() { s.store.SetAvailable(false) })
	time.AfterFunc(to, func() { s.store.SetAvailable(true) })
}

func TestWaitEndsDuringOutage(t *testing.T) {
	dial := &net.OpError{Op: "dial", Err: errRefused}
	for name, arrange := range map[string]func(*testing.T, *spy, *locker.Client){
		"remote holder": func(t *testing.T, s *spy, _ *locker.Client) {
			acquire(t, s.rival())
			s.outage(time.Second, time.Minute)
		},
		"local holder": func(t *testing.T, s *spy, c *locker.Client) {
			acquire(t, c)
			s.outage(time.Second, time.Minute)
		},
		"unmarked network error": func(_ *testing.T, s *spy, _ *locker.Client) {
			s.on("acquire", always(answers(errors.Join(dial, locker.ErrHeld))))
		},
		"no reply": func(_ *testing.T, s *spy, _ *locker.Client) { s.on("acquire", always(hung)) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s, c := setup(t)
				arrange(t, s, c)
				var waiters sync.WaitGroup
				for range 3 {
					waiters.Go(func() {
						_, err := c.Acquire(t.Context(), "k", locker.WithWait(5*time.Second))
						isOutage(t, err)
						matches(t, err, context.DeadlineExceeded)
					})
					time.Sleep(time.Millisecond)
				}
				waiters.Wait()
			})
		})
	}
}

func TestExplicitWaitOutlastsOutage(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.outage(0, 5*time.Second)
		s.at(time.Millisecond)
		_, err := c.Acquire(t.Context(), "k")
		isOutage(t, err)
		acquire(t, c, locker.WithWait(time.Minute))
		if n := len(s.seen("acquire")); n > 20 || s.now() > 7*time.Second {
			t.Errorf("acquired at %v after %d requests, want soon after 5s with backoff", s.now(), n)
		}
	})
}

func TestWaitAfterRecoveryReportsHeld(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		acquire(t, s.rival())
		s.outage(time.Second, 2*time.Second)
		_, err := c.Acquire(t.Context(), "k", locker.WithWait(4*time.Second))
		matches(t, err, locker.ErrHeld)
		equal(t, "unavailable", errors.Is(err, locker.ErrUnavailable), false)
	})
}

func TestExplicitWaitRetriesLateGrant(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.on("acquire", first(travels(0, ttl)))
		equal(t, "token", acquire(t, c, locker.WithWait(time.Minute)).Token(), 2)
	})
}

var errPassword = errors.New("wrong password")

func TestPermanentErrorIsNotRetried(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.on("acquire", always(answers(errPassword)))
		_, err := c.Acquire(t.Context(), "k", locker.WithWait(time.Minute))
		matches(t, err, errPassword)
		equal(t, "failed at", s.now(), 0)
	})
}

// registerStarting adds a backend whose server comes up five seconds into a bubble.
var registerStarting = sync.OnceFunc(func() {
	locker.Register("starting", func(_ context.Context, cfg locker.Config) (locker.Locker, error) {
		switch {
		case cfg.URL.User != nil:
			return nil, errPassword
		case time.Now().Second() < 5:
			return nil, &net.OpError{Op: "dial", Err: errRefused}
		}
		return membackend.New(), nil
	})
})

func TestConnectWait(t *testing.T) {
	registerStarting()
	bubble(t, func(t *testing.T) {
		start := time.Now()
		_, err := locker.Open(t.Context(), "starting://user@server", locker.WithConnectWait(time.Minute))
		matches(t, err, errPassword)
		_, err = locker.Open(t.Context(), "starting://server")
		isOutage(t, err)
		_, err = locker.Open(t.Context(), "starting://server", locker.WithConnectWait(time.Second))
		isOutage(t, err)
		matches(t, err, errRefused)
		equal(t, "time for the failures", time.Since(start), time.Second)

		c, err := locker.Open(t.Context(), "starting://server", locker.WithConnectWait(time.Minute))
		if err != nil {
			t.Fatal(err)
		}
		matches(t, c.Close(), nil)
	})
}

func TestPing(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var events recorder
		s, c := setup(t, events.option(), locker.WithMinHold(time.Hour), locker.WithWait(time.Hour))
		matches(t, c.Ping(t.Context()), nil)
		equal(t, "locks left", len(s.store.Holdings()), 0)

		s.on("release", first(hung))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		isOutage(t, c.Ping(ctx))
		s.store.SetAvailable(false)
		isOutage(t, c.Ping(t.Context()))
		equal(t, "elapsed", s.now(), time.Second)
		equal(t, "events", events.list(), nil)
	})
}
