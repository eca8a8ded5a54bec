package casbackend

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
)

// unscannable is a Deleter whose scans fail. While it is down, so do its reads.
type unscannable struct {
	*memStore
	fail func(context.Context) error
	down *atomic.Bool
}

func (s unscannable) Expired(ctx context.Context, _ time.Duration) ([]Entry, error) {
	return nil, s.fail(ctx)
}

func (s unscannable) Get(ctx context.Context, key string) (Entry, error) {
	if s.down.Load() {
		return Entry{}, s.fail(ctx)
	}
	return s.memStore.Get(ctx, key)
}

func TestFailedCleanUpWarnsUnlessInAnOutage(t *testing.T) {
	with := func(err error) func(context.Context) error { return func(context.Context) error { return err } }
	for name, c := range map[string]struct {
		fail      func(context.Context) error
		permanent bool
	}{
		"unavailable":   {fail: with(locker.ErrUnavailable)},
		"transient":     {fail: with(ErrTransient)},
		"network error": {fail: with(&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED})},
		"silence":       {fail: func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }},
		"no permission": {fail: with(errors.New("permission denied")), permanent: true},
	} {
		for _, down := range []bool{false, true} {
			run(t, func(f fixture) {
				var log strings.Builder
				store := unscannable{f.store, c.fail, new(atomic.Bool)}
				b, err := New(f.Context(), store, Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
				f.want(err, nil)
				f.want(b.Release(f.Context(), f.acquire(b, "k")), nil)
				store.down.Store(down)
				time.Sleep(5 * retention)
				f.want(b.Close(), nil)
				if warned := log.Len() > 0; warned != (c.permanent || !down) {
					f.Errorf("%s, store down: %v: the log has %q", name, down, &log)
				}
			})
		}
	}
}
