package casbackend

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/locker/locker"
)

// intercepted is a distant Store that calls before ahead of each write of the key "k". An error
// replaces the write.
type intercepted struct {
	Store
	before func(context.Context) error
}

func (s intercepted) Put(ctx context.Context, key string, old Version, rec Record) (Version, error) {
	time.Sleep(20 * time.Millisecond)
	if key == "k" {
		if err := s.before(ctx); err != nil {
			return "", err
		}
	}
	return s.Store.Put(ctx, key, old, rec)
}

func TestWaitThatMeetsOnlyConflicts(t *testing.T) {
	win := func(f fixture) error { return f.rival.Release(f.Context(), f.acquire(f.rival, "k")) }
	for _, c := range []struct {
		name   string
		before func(ctx context.Context, f fixture, writes int) error
		waits  []time.Duration
		held   bool
	}{
		{
			name:   "a rival wins every race",
			before: func(_ context.Context, f fixture, _ int) error { return win(f) },
			waits:  []time.Duration{100 * time.Millisecond, 500 * time.Millisecond, 1500 * time.Millisecond, time.Minute},
			held:   true,
		},
		{
			name:   "the record is blocked",
			before: func(context.Context, fixture, int) error { return ErrConflict },
			waits:  []time.Duration{500 * time.Millisecond, 3 * time.Second},
		},
		{
			name: "the store goes silent after a lost race",
			before: func(ctx context.Context, f fixture, writes int) error {
				if writes == 1 {
					return win(f)
				}
				<-ctx.Done()
				return ctx.Err()
			},
			waits: []time.Duration{1200 * time.Millisecond, 3 * time.Second},
		},
	} {
		for _, wait := range c.waits {
			run(t, func(f fixture) {
				writes := 0
				client, err := locker.New(f.open(intercepted{f.store, func(ctx context.Context) error {
					writes++
					return c.before(ctx, f, writes)
				}}))
				f.want(err, nil)
				defer client.Close()
				_, err = client.Acquire(f.Context(), "k", locker.WithWait(wait))
				f.want(err, context.DeadlineExceeded)
				if errors.Is(err, locker.ErrHeld) != c.held || c.held && errors.Is(err, locker.ErrUnavailable) {
					f.Errorf("%s: a wait of %v returned %v", c.name, wait, err)
				}
			})
		}
	}
}
