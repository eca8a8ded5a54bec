package client_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
)

// eachEnding runs a test for each call that gives up a lock. The test's check runs when the release or the
// transfer is sent.
func eachEnding(t *testing.T, test func(t *testing.T, s *spy, l *locker.Lock) (check func())) {
	t.Helper()
	for name, end := range map[string]func(*locker.Client, *locker.Lock){
		"Release": func(_ *locker.Client, l *locker.Lock) { _ = l.Release(l.Context()) },
		"Detach":  func(_ *locker.Client, l *locker.Lock) { _, _ = l.Detach(l.Context(), time.Hour) },
		"Close": func(c *locker.Client, l *locker.Lock) {
			releaseWhenDone(l)
			_ = c.Close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s, c := setupTransfers(t)
				l := acquire(t, c)
				check := test(t, s, l)
				for _, op := range []string{"release", "transfer"} {
					s.on(op, always(amended(func(*locker.Lease) { check() })))
				}
				end(c, l)
				s.at(2 * ttl)
				equal(t, "requests", len(s.seen("release"))+len(s.seen("transfer")), 1)
			})
		})
	}
}

func TestLockEndsBeforeItsKeyIsGivenUp(t *testing.T) {
	eachEnding(t, func(t *testing.T, _ *spy, l *locker.Lock) func() {
		return func() { equal(t, "done when the request is sent", isClosed(l.Done()), true) }
	})
}

func TestKeyIsGivenUpAfterAllRenewals(t *testing.T) {
	eachEnding(t, func(t *testing.T, s *spy, l *locker.Lock) func() {
		s.on("extend", first(ignoresContext(time.Second, 0), ignoresContext(2*time.Second, 0)))
		for range 2 {
			go func() { matches(t, l.Extend(t.Context()), locker.ErrLost) }()
		}
		synctest.Wait()
		return func() { equal(t, "sent during a renewal", s.now() < 2*time.Second, false) }
	})
}

func TestReleaseThatTimesOutStillAwaitsTheRenewal(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithTTL(time.Minute))
		s.on("extend", first(ignoresContext(7*time.Second, 0))) // sent at 20 s
		l := acquire(t, c)
		s.at(21 * time.Second)
		matches(t, l.Release(t.Context()), context.DeadlineExceeded)
		s.at(time.Minute)
		equal(t, "releases", s.moments("release"), seconds(27))
	})
}

func TestShutdownKeepsAnAcquiredLock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		l := acquire(t, c)
		stopped := background(func() error { return c.Shutdown(t.Context()) })
		s.at(2 * ttl)
		equal(t, "keys held during Shutdown", len(s.store.Holdings()), 1)
		matches(t, l.Release(t.Context()), nil)
		matches(t, <-stopped, nil)
	})
}

func TestLossFoundByTheLastRequestIsCompensated(t *testing.T) {
	for name, run := range map[string]func(*testing.T, *spy, *locker.Client, locker.DoOption) error{
		"Do": func(t *testing.T, s *spy, c *locker.Client, undo locker.DoOption) error {
			s.on("release", first(answers(locker.ErrLost)))
			return c.Do(t.Context(), "k", noWork, undo)
		},
		"DoAll": func(t *testing.T, s *spy, c *locker.Client, undo locker.DoOption) error {
			s.on("release", first(answers(locker.ErrLost)))
			return c.DoAll(t.Context(), []string{"a", "b"}, func(context.Context, lockMap) error { return nil }, undo)
		},
		"Detach": func(t *testing.T, s *spy, c *locker.Client, undo locker.DoOption) error {
			s.on("transfer", first(answers(locker.ErrLost)))
			return c.Do(t.Context(), "k", func(ctx context.Context, l *locker.Lock) error {
				_, err := l.Detach(ctx, time.Hour)
				return err
			}, undo)
		},
		"WithKeepTicket": func(t *testing.T, s *spy, c *locker.Client, undo locker.DoOption) error {
			ticket := detach(t, acquire(t, c), time.Hour)
			s.on("transfer", first(delivered, answers(locker.ErrLost)))
			return c.DoAttached(t.Context(), ticket, failingWork, keep, undo)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newSpy(t)
				var u undone
				matches(t, run(t, s, newClient(t, keeping{inspectable{s}}), u.option()), locker.ErrLost)
				equal(t, "compensations", len(u.lost), 1)
			})
		})
	}
}
