package client_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
)

func TestNestedLeadMatchesErrHeld(t *testing.T) {
	bubble(t, func(t *testing.T) {
		_, c := setup(t)
		start := time.Now()
		err := c.Do(t.Context(), "k", func(ctx context.Context, _ *locker.Lock) error {
			return c.Lead(ctx, "k", noWork)
		})
		if took := time.Since(start); !errors.Is(err, locker.ErrHeld) || took != 0 {
			t.Errorf("got %v after %v, want ErrHeld at once", err, took)
		}
	})
}

func TestNestedLockFailsAtOnce(t *testing.T) {
	type valueKey struct{}
	bubble(t, func(t *testing.T) {
		_, c := setup(t)
		var detached <-chan error
		err := c.Do(t.Context(), "k", func(ctx context.Context, l *locker.Lock) error {
			again := func(ctx context.Context, _ *locker.Lock) error { return c.Do(ctx, "k", noWork) }
			for name, err := range map[string]error{
				"work's context": again(ctx, nil),
				"lock's context": again(l.Context(), nil),
				"with a value":   again(context.WithValue(ctx, valueKey{}, 1), nil),
				"two levels":     c.Do(ctx, "other", again),
				"DoAll":          c.DoAll(ctx, []string{"a", "k"}, mustNotRun(t)),
				"Lead":           c.Lead(ctx, "k", noWork),
			} {
				if err == nil || !strings.Contains(err.Error(), "not reentrant") {
					t.Errorf("%s: got %v, want an error about reentrancy", name, err)
				}
			}
			detached = background(func() error { return again(context.WithoutCancel(ctx), nil) })
			return nil
		})
		matches(t, err, nil)
		matches(t, <-detached, nil)
	})
}

// The context of a term is derived from the caller's through the context of the whole Lead call.
func TestNestedLeadSeesTheOuterLockExpireInASuspend(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n := &napping{spy: newSpy(t)}
		c := newClient(t, n)
		outer := acquire(t, c)
		err := c.Lead(outer.Context(), "leader", func(ctx context.Context, term *locker.Lock) error {
			n.suspend(validFor)
			matches(t, term.Err(), nil)
			matches(t, ctx.Err(), context.Canceled)
			isLost(t, context.Cause(ctx), outer, locker.ReasonExpired)
			return nil
		}, locker.WithTTL(10*ttl))
		matches(t, err, context.Canceled)
	})
}
