package client_test

import (
	"context"
	"log"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
)

// logLines collects what several goroutines log.
type logLines struct {
	mu    sync.Mutex
	lines []string
}

func (l *logLines) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, string(line))
	return len(line), nil
}

func (l *logLines) count(text string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, line := range l.lines {
		if strings.Contains(line, text) {
			n++
		}
	}
	return n
}

// captureDefaultLog collects the output of slog.Default, which writes through package log.
func captureDefaultLog(t *testing.T) *logLines {
	t.Helper()
	var lines logLines
	before := log.Writer()
	log.SetOutput(&lines)
	t.Cleanup(func() { log.SetOutput(before) })
	return &lines
}

func TestDefaultLoggerGetsWhatNoCallerIsTold(t *testing.T) {
	lines := captureDefaultLog(t)
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.on("release", always(refused))
		matches(t, c.Do(t.Context(), "k", noWork), nil)
	})
	equal(t, "warnings", lines.count("WARN"), 1)
}

func TestDefaultLoggerIsSpared(t *testing.T) {
	lines := captureDefaultLog(t)
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.on("extend", first(refused)) // costs nothing
		s.on("release", first(reset))
		matches(t, c.Do(t.Context(), "k", func(context.Context, *locker.Lock) error {
			time.Sleep(2 * ttl)
			return nil
		}), nil)

		time.AfterFunc(time.Second, func() { s.store.Expire("k") })
		matches(t, c.Do(t.Context(), "k", untilCanceled), locker.ErrLost) // the caller is told
	})
	equal(t, "lines", lines.count(""), 0)
}

func TestLimitedTermsAreSilent(t *testing.T) {
	lines := captureDefaultLog(t)
	bubble(t, func(t *testing.T) {
		_, c := setup(t)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		matches(t, c.Lead(ctx, "k", untilCanceled, locker.WithMaxHold(time.Minute)), context.DeadlineExceeded)
	})
	equal(t, "lines", lines.count(""), 0)
}

func TestOutageGivesFewLines(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var lines logLines
		s, c := setup(t, locker.WithLogger(slog.New(slog.NewTextHandler(&lines, nil))))
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		s.outage(time.Second, 50*time.Second)
		matches(t, c.Lead(ctx, "k", untilCanceled), context.DeadlineExceeded)
		if n := lines.count(""); n > 6 {
			t.Errorf("%d lines, want at most 6:\n%s", n, lines.lines)
		}
		equal(t, "lines that count others", lines.count("suppressed=") > 0, true)
	})
}
