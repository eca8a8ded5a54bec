package client_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
)

func TestLeadSurvivesLossAndOutage(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithNoWait())
		time.AfterFunc(time.Second, func() { s.store.Expire("k") })
		s.outage(ttl, time.Minute)
		var tokens []uint64
		var undo undone
		err := c.Lead(t.Context(), "k", func(ctx context.Context, l *locker.Lock) error {
			if tokens = append(tokens, l.Token()); len(tokens) == 3 {
				return errWork
			}
			return untilCanceled(ctx, l)
		}, undo.option())
		matches(t, err, errWork)
		equal(t, "tokens", tokens, []uint64{1, 2, 3})
		equal(t, "compensations", len(undo.lost), 2)
		equal(t, "locks left", len(s.store.Holdings()), 0)
		if n := len(s.seen("acquire")); n > 100 {
			t.Errorf("%d campaigns in a minute, want backoff", n)
		}
	})
}

func TestLeadCampaignsAgainAfterAPassingError(t *testing.T) {
	for name, tt := range map[string]struct {
		err   error
		terms int
	}{
		"an outage":     {fmt.Errorf("reading a record: %w", locker.ErrUnavailable), 2},
		"another lock":  {&locker.LostError{Key: "other", Reason: locker.ReasonTaken}, 2},
		"a ticket":      {errors.Join(locker.ErrLost, locker.ErrTicketGone), 1},
		"its own error": {errWork, 1},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				_, c := setup(t)
				terms := 0
				err := c.Lead(t.Context(), "k", func(context.Context, *locker.Lock) error {
					if terms++; terms == 1 {
						return tt.err
					}
					return nil
				})
				equal(t, "terms", terms, tt.terms)
				equal(t, "resigned with the error", errors.Is(err, tt.err), tt.terms == 1)
			})
		})
	}
}

func TestLeadTermsDoNotOverlap(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		ctx, cancel := context.WithTimeout(t.Context(), 3*ttl)
		defer cancel()
		var running, terms atomic.Int32
		lead := func() error {
			return c.Lead(ctx, "k", func(ctx context.Context, _ *locker.Lock) error {
				terms.Add(1)
				equal(t, "running terms", running.Add(1), 1)
				defer running.Add(-1)
				<-ctx.Done()
				time.Sleep(ttl) // slow to stop
				return nil
			})
		}
		one, two := background(lead), background(lead)
		s.store.Expire("k")
		matches(t, <-one, context.DeadlineExceeded)
		matches(t, <-two, context.DeadlineExceeded)
		equal(t, "terms", terms.Load(), 2)
	})
}

func TestLeadReturnsPersistentError(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.on("acquire", always(answers(errPassword)))
		matches(t, c.Lead(t.Context(), "k", noWork), errPassword)
		equal(t, "campaigns", len(s.seen("acquire")), 3)
	})
}

func TestLeadOutlastsLaterErrors(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithPermits(locker.MaxPermits))
		s.on("acquire", first(delivered, refused, refused, refused, refused))
		err := c.Lead(t.Context(), "k", func(_ context.Context, l *locker.Lock) error {
			equal(t, "key despite the permits", l.Key(), "k")
			if l.Token() == 1 {
				s.store.Expire("k")
			}
			return nil
		})
		matches(t, err, nil)
		equal(t, "campaigns", len(s.seen("acquire")), 6)
	})
}
