package locker

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// repeatWarningAfter is the least time between two lines of a warning that an outage repeats.
const repeatWarningAfter = 30 * time.Second

// outageWarnings keeps an outage from filling the log. It repeats the same warning for every lock and attempt.
type outageWarnings struct {
	mu        sync.Mutex
	byMessage map[string]loggedWarning
}

type loggedWarning struct {
	at         time.Time
	suppressed int // since then
}

// warn logs a warning, unless it has just logged one with the same message. The next line counts those.
func (w *outageWarnings) warn(ctx context.Context, logger *slog.Logger, message string, attrs ...slog.Attr) {
	if !logger.Enabled(ctx, slog.LevelWarn) {
		return
	}
	suppressed, due := w.admit(message)
	if !due {
		return
	}
	if suppressed > 0 {
		attrs = append(attrs, slog.Int("suppressed", suppressed))
	}
	logger.LogAttrs(ctx, slog.LevelWarn, message, attrs...)
}

// admit reports whether a line is due, and how many it stands for besides itself.
func (w *outageWarnings) admit(message string) (suppressed int, due bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	last, logged := w.byMessage[message]
	if logged && time.Since(last.at) < repeatWarningAfter {
		last.suppressed++
		w.byMessage[message] = last
		return 0, false
	}
	w.byMessage[message] = loggedWarning{at: time.Now()}
	return last.suppressed, true
}
