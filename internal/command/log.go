package command

import (
	"context"
	"log/slog"
	"slices"
	"strings"

	"github.com/redis/go-redis/v9/logging"

	backendutil "github.com/locker/locker/internal/backend"
)

// silenceClientLibraries stops go-redis from logging the errors that it also returns.
func silenceClientLibraries() { logging.Disable() }

// discardLog is for the Clients and backends whose failures a command reports by itself.
var discardLog = slog.New(slog.DiscardHandler)

// warningHandler is a [slog.Handler] that prints the library's warnings like the command's own.
// Those that name a key report a failure of this run.
// The others describe the server, and are advice unless they name a risk.
type warningHandler struct {
	attrs []slog.Attr
}

func (warningHandler) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn
}

func (h warningHandler) WithGroup(string) slog.Handler { return h }

func (h warningHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.attrs = slices.Concat(h.attrs, attrs)
	return h
}

func (h warningHandler) Handle(_ context.Context, record slog.Record) error {
	if record.Message == "lock lost" { // run reports a loss after the child has exited
		return nil
	}
	var details []string
	report := advise
	for _, attr := range slices.Concat(h.attrs, slices.Collect(record.Attrs)) {
		switch attr.Key {
		case "component": // etcd's client logs every retry
			return nil
		case "backend": // there is only one
		case backendutil.RiskKey:
			report = warn
		case "key":
			report = warn
			fallthrough
		default:
			details = append(details, oneLine(attr.String()))
		}
	}
	if len(details) > 0 {
		record.Message += " (" + strings.Join(details, ", ") + ")"
	}
	report("%s", record.Message)
	return nil
}
