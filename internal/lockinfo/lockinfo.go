// Package lockinfo shows package job and the command what a Lock keeps out of its API. The Lock's context
// returns each value for its key.
package lockinfo

import (
	"context"
	"log/slog"
	"sync/atomic"
)

// Lock is a *locker.Lock. That package imports this one.
type Lock interface{ Context() context.Context }

// LoggerKey is the key for the result of [Logger].
type LoggerKey struct{}

// CauseKey is the key for the result of [ExpiryCause].
type CauseKey struct{}

// HistoryKey is the key for the result of [RecordHistory].
type HistoryKey struct{}

// Logger returns the logger of the innermost lock of ctx. Without a lock, it discards everything.
func Logger(ctx context.Context) *slog.Logger {
	if logger, ok := ctx.Value(LoggerKey{}).(*slog.Logger); ok {
		return logger
	}
	return slog.New(slog.DiscardHandler)
}

// ExpiryCause says why a lock has expired, or is about to. It is empty if the lock has ended in another way.
func ExpiryCause(lock Lock) string {
	cause, _ := lock.Context().Value(CauseKey{}).(string)
	return cause
}

// History is what a Lock knows about the writes to a record under its token. Package job keeps it with
// the Lock, from one call to the next.
type History struct {
	// Last is the sequence number of the last write under this Lock, or zero.
	Last *atomic.Uint64
	// Attached means that other Locks have had the token before. Last does not cover their writes.
	Attached bool
}

// RecordHistory returns the History of a lock. It takes no context, which could belong to another lock.
func RecordHistory(lock Lock) History { return lock.Context().Value(HistoryKey{}).(History) }
