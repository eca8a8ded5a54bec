package casbackend

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
)

// unscannable is a Deleter whose scans fail.
type unscannable struct {
	*memStore
	fail func(context.Context) error
}

func (s unscannable) Expired(ctx context.Context, _ time.Duration) ([]Entry, error) {
	return nil, s.fail(ctx)
}

func TestFailedCleanUpWarnsOnlyIfItCannotRecover(t *testing.T) {
	with := func(err error) func(context.Context) error { return func(context.Context) error { return err } }
	for name, c := range map[string]struct {
		fail  func(context.Context) error
		warns bool
	}{
		"outage":        {fail: with(locker.ErrUnavailable)},
		"transient":     {fail: with(ErrTransient)},
		"network error": {fail: with(&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED})},
		"silence":       {fail: func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }},
		"no permission": {fail: with(errors.New("permission denied")), warns: true},
	} {
		run(t, func(f fixture) {
			var log strings.Builder
			b, err := New(f.Context(), unscannable{f.store, c.fail}, Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
			f.want(err, nil)
			f.want(b.Release(f.Context(), f.acquire(b, "k")), nil)
			time.Sleep(3 * retention)
			f.want(b.Close(), nil)
			if warned := log.Len() > 0; warned != c.warns {
				f.Errorf("%s: the log has %q", name, &log)
			}
		})
	}
}
