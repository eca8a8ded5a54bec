package main

import (
	"context"
	"log/slog"
	"os"
)

// runLogger prints the Client's warnings, except for a loss, which run reports itself.
func runLogger() *slog.Logger {
	return slog.New(withoutLosses{slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})})
}

type withoutLosses struct{ slog.Handler }

func (h withoutLosses) Handle(ctx context.Context, record slog.Record) error {
	if record.Message == "lock lost" {
		return nil
	}
	return h.Handler.Handle(ctx, record)
}
