// Package locklog lets this module's packages above the Client log through a lock's logger.
package locklog

import (
	"context"
	"log/slog"
)

// Key is the key for which a lock's context returns its logger.
type Key struct{}

// From returns the logger of the innermost lock of ctx. Without a lock, it discards everything.
func From(ctx context.Context) *slog.Logger {
	if logger, ok := ctx.Value(Key{}).(*slog.Logger); ok {
		return logger
	}
	return slog.New(slog.DiscardHandler)
}
