package casbackend

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend/internal/fairness"
)

func TestWaitTriesShortlyBeforeItEnds(t *testing.T) {
	const delay = 2 * time.Millisecond
	silent := func(ctx context.Context, _ int32) error { <-ctx.Done(); return ctx.Err() }
	for _, wait := range []time.Duration{60 * time.Millisecond, 250 * time.Millisecond, time.Second, 3 * time.Second} {
		for _, streams := range []bool{false, true} {
			run(t, func(f fixture) {
				var store Store = &distant{Store: f.store, delay: delay}
				if streams {
					store = &streamer{Store: store, mem: f.store, broken: silent}
				}
				first := f.acquire(f.rival, "k")
				time.AfterFunc(wait-min(wait/4, fairness.TimerSlack)-4*delay, func() { _ = f.rival.Release(f.Context(), first) })
				if _, err := f.acquireWithin(f.open(store), wait); err != nil {
					f.Errorf("a wait of %v (with a silent stream: %v) missed the release: %v", wait, streams, err)
				}
			})
		}
	}
}

func TestInvalidKeysReachNoStore(t *testing.T) {
	run(t, func(f fixture) {
		lease := f.acquire(f.b, "k")
		before := f.link.requests.Load()
		for _, key := range []string{"", "a\x00b", "\xff", strings.Repeat("k", locker.MaxKeyLength+1)} {
			if h, err := f.b.Inspect(f.Context(), key); err != nil || h.Token != 0 {
				f.Errorf("Inspect(%q) = %+v, %v; want a free key", key, h, err)
			}
			f.want(f.b.Break(f.Context(), locker.Holding{Key: key, Token: 1}), locker.ErrLost)
			lease.Key = key
			_, extendErr := f.b.Extend(f.Context(), lease)
			_, readErr := f.b.ReadRecord(f.Context(), key)
			for _, err := range []error{extendErr, readErr, f.b.Release(f.Context(), lease), f.b.DeleteRecord(f.Context(), key)} {
				if err == nil || !strings.Contains(err.Error(), "the key") {
					f.Errorf("got %v for the key %q, want an error about it", err, key)
				}
			}
		}
		if n := f.link.requests.Load() - before; n > 0 {
			f.Errorf("invalid keys caused %d requests", n)
		}
	})
}

func TestJobRecordIsNoLock(t *testing.T) {
	run(t, func(f fixture) {
		_, err := f.b.ClaimRecord(f.Context(), "job", 1)
		f.want(err, nil)
		if h, err := f.b.Inspect(f.Context(), f.store.all()[0].Key); err != nil || h.Token != 0 {
			f.Errorf("Inspect = %+v, %v; want a free key", h, err)
		}
	})
}
