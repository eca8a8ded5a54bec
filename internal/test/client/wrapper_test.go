package client_test

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/locker/locker"
)

// embedding inherits the methods of a backend's own type, and has Unwrap.
type embedding struct{ *batching }

func (e embedding) Unwrap() locker.Locker { return e.batching }

// forwarding passes on the backend's batches, unless it is wrapped itself.
type forwarding struct{ *batching }

func (f forwarding) Unwrap() locker.Locker { return f.batching }

func (f forwarding) BatchLimit(l locker.Locker) int {
	if l != f {
		return 0
	}
	return f.batching.BatchLimit(f.batching)
}

func TestWrapperThatLosesBatchesIsLoggedOnce(t *testing.T) {
	withUnwrap := func(b *batching) locker.Locker { return unwrapping{b} }
	for _, c := range []struct {
		name    string
		wrap    func(*batching) locker.Locker
		level   slog.Level
		lines   int
		batched bool
	}{
		{"with Unwrap", withUnwrap, slog.LevelDebug, 1, false},
		{"at the default level", withUnwrap, slog.LevelInfo, 0, false},
		{"embedded", func(b *batching) locker.Locker { return embedding{b} }, slog.LevelDebug, 1, false},
		{"around one that forwards", func(b *batching) locker.Locker { return unwrapping{forwarding{b}} }, slog.LevelDebug, 1, false},
		{"forwarding", func(b *batching) locker.Locker { return forwarding{b} }, slog.LevelDebug, 0, true},
		{"no wrapper", func(b *batching) locker.Locker { return b }, slog.LevelDebug, 0, true},
		{"no batches to lose", func(b *batching) locker.Locker { return unwrapping{b.spy} }, slog.LevelDebug, 0, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				var logs bytes.Buffer
				logger := slog.New(slog.NewTextHandler(&logs, &slog.HandlerOptions{Level: c.level}))
				b := &batching{spy: newSpy(t)}
				acquireMany(t, newClient(t, c.wrap(b), locker.WithLogger(logger)), 2)
				b.at(ttl / 2)
				equal(t, "renewed in batches", b.batches.Load() > 0, c.batched)
				equal(t, "log lines", strings.Count(logs.String(), "a wrapper turns off batched renewal"), c.lines)
			})
		})
	}
}
