package client_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
)

func TestHandoverAndReleaseOnASlowServer(t *testing.T) {
	for _, roundTrip := range seconds(2, 4, 9) {
		bubble(t, func(t *testing.T) {
			s := newSpy(t)
			c := newClient(t, transferring{s}, locker.WithTTL(time.Minute))
			s.on("transfer", always(travels(0, roundTrip)))
			s.on("release", always(travels(0, roundTrip)))
			l := attach(t, c, detach(t, acquire(t, c), time.Hour))
			matches(t, l.Release(t.Context()), nil)
			equal(t, "transfers", len(s.seen("transfer")), 6)
			equal(t, "releases", len(s.seen("release")), 3)
		})
	}
}

func TestAttachUsesItsWholeWait(t *testing.T) {
	for _, wait := range seconds(10, 20, 30, 60) {
		bubble(t, func(t *testing.T) {
			s, c := setupTransfers(t)
			ticket := detach(t, acquire(t, c), time.Hour)
			s.on("transfer", always(hung))
			time.AfterFunc(wait-4*time.Second, func() { s.on("transfer", always(delivered)) })
			ctx, cancel := context.WithTimeout(t.Context(), wait)
			defer cancel()
			matches(t, c.DoAttached(ctx, ticket, noWork, locker.WithWait(locker.NoLimit)), nil)
		})
	}
}

func TestReleaseWaitsLongerOnlyForASilentServer(t *testing.T) {
	for name, test := range map[string]struct {
		fault fault
		opt   locker.Option
		limit time.Duration
	}{
		"refused":          {refused, locker.WithTTL(time.Hour), 5 * time.Second},
		"silent":           {hung, locker.WithTTL(time.Hour), 15 * time.Second},
		"short TTL":        {hung, locker.WithTTL(time.Second), 5 * time.Second},
		"explicit timeout": {hung, locker.WithReleaseTimeout(5 * time.Second), 5 * time.Second},
	} {
		bubble(t, func(t *testing.T) {
			s, c := setup(t, test.opt)
			s.on("release", always(test.fault))
			err := acquire(t, c).Release(t.Context())
			if err == nil || s.now() > test.limit || s.now() < test.limit-time.Second {
				t.Errorf("%s: got %v after %v, want an error after %v", name, err, s.now(), test.limit)
			}
		})
	}
}

func TestFailedDetachFreesTheKeyAfterALongOutage(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setupTransfers(t)
		s.on("transfer", always(swallowed))
		s.on("release", always(hung))
		_, err := acquire(t, c).Detach(t.Context(), time.Hour)
		isOutage(t, err)
		s.at(time.Minute)
		s.on("release", always(delivered))
		s.at(time.Minute + 15*time.Second)
		equal(t, "locks left", len(s.store.Holdings()), 0)
	})
}

func TestShutdownLetsAnAttachFinish(t *testing.T) {
	for _, f := range []fault{travels(0, time.Second), swallowed} {
		bubble(t, func(t *testing.T) {
			s, c := setupTransfers(t)
			ticket := detach(t, acquire(t, c), time.Hour)
			s.on("transfer", first(f))
			done := background(func() error {
				return c.DoAttached(t.Context(), ticket, func(ctx context.Context, _ *locker.Lock) error { return sleep(ctx, time.Minute) })
			})
			synctest.Wait()
			matches(t, c.Shutdown(t.Context()), nil)
			matches(t, <-done, nil)
			equal(t, "locks left", len(s.store.Holdings()), 0)
		})
	}
}

func TestShutdownStillEndsAnAttach(t *testing.T) {
	for _, f := range []fault{hung, travels(0, time.Second)} {
		for _, timeout := range seconds(0.5, 3, 20) {
			bubble(t, func(t *testing.T) {
				s, c := setupTransfers(t)
				ticket := detach(t, acquire(t, c), time.Hour)
				s.on("transfer", always(f))
				done := background(func() error {
					return c.DoAttached(t.Context(), ticket, func(ctx context.Context, _ *locker.Lock) error {
						<-ctx.Done()
						return context.Cause(ctx)
					}, locker.WithWait(locker.NoLimit))
				})
				synctest.Wait()
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				_ = c.Shutdown(ctx) // it times out unless the wait has ended first
				matches(t, <-done, locker.ErrClosed)
				atMost(t, "time", s.now(), timeout)
			})
		}
	}
}

// keeping is a spy that supports WithKeepTicket.
type keeping struct{ inspectable }

func (k keeping) Unwrap() locker.Locker { return transferring{k.spy} }

var (
	keep       = locker.WithKeepTicket(time.Hour)
	errGateway = errors.New("gateway timeout")
)

func failingWork(context.Context, *locker.Lock) error { return errGateway }

func TestKeptTicketServesRetries(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setupTransfers(t)
		ticket := detach(t, acquire(t, c, locker.WithHolder("api")), time.Minute)
		for range 10 {
			matches(t, s.rival().DoAttached(t.Context(), ticket, failingWork, keep), errGateway)
			time.Sleep(59 * time.Minute)
			equal(t, "label", s.store.Holdings()[0].Holder, "api")
		}
		matches(t, s.rival().DoAttached(t.Context(), ticket, func(ctx context.Context, l *locker.Lock) error {
			matches(t, s.rival().DoAttached(ctx, ticket, noWork, keep), locker.ErrTicketGone)
			return l.Extend(ctx)
		}, keep), nil)
		equal(t, "locks left", len(s.store.Holdings()), 0)
		matches(t, s.rival().DoAttached(t.Context(), ticket, noWork, keep), locker.ErrTicketGone)
	})
}

func TestDuplicateDoesNotTakeTheNextTicket(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setupTransfers(t)
		ticket := detach(t, acquire(t, c), time.Hour)
		next := detach(t, attach(t, c, ticket), time.Hour)
		matches(t, s.rival().DoAttached(t.Context(), ticket, noWork, keep), locker.ErrTicketGone)
		attach(t, c, next)
	})
}

func TestTicketIsKeptThroughAnOutage(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSpy(t)
		c := newClient(t, keeping{inspectable{s}}, locker.WithTTL(5*time.Minute), locker.WithWait(5*time.Minute))
		ticket := detach(t, acquire(t, c), time.Hour)
		matches(t, c.DoAttached(t.Context(), ticket, func(context.Context, *locker.Lock) error {
			s.on("transfer", always(answers(locker.ErrUnavailable)))
			time.AfterFunc(time.Minute, func() { s.on("transfer", always(delivered)) })
			return errGateway
		}, keep), errGateway)
		matches(t, c.DoAttached(t.Context(), ticket, noWork, keep), nil)
	})
}

func TestNextUseOfAKeptTicketIsNoLoss(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSpy(t)
		c := newClient(t, keeping{inspectable{s}})
		ticket := detach(t, acquire(t, c), time.Hour)
		s.on("transfer", first(delivered, swallowed))
		done := background(func() error { return c.DoAttached(t.Context(), ticket, failingWork, keep) })
		synctest.Wait()
		matches(t, s.rival().DoAttached(t.Context(), ticket, noWork, keep), nil)
		equal(t, "result", <-done, errGateway)
	})
}
