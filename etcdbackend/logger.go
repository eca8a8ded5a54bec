package etcdbackend

import (
	"context"
	"log/slog"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// zapLogger forwards the client library's log to a slog.Logger instead of stderr.
//
// The library warns of every failed request, even one that the backend has canceled or will repeat.
// Open returns its own error, and the Client warns when a lock is at risk. So the library's entries
// are logged at the debug level.
func zapLogger(to *slog.Logger) *zap.Logger {
	return zap.New(&slogCore{to: to.With("component", "etcd client")})
}

// slogCore is a zapcore.Core over a slog.Logger.
type slogCore struct {
	to *slog.Logger
}

func (c *slogCore) Enabled(zapcore.Level) bool {
	return c.to.Enabled(context.Background(), slog.LevelDebug)
}

func (c *slogCore) With(fields []zapcore.Field) zapcore.Core {
	return &slogCore{to: slog.New(c.to.Handler().WithAttrs(attributes(fields)))}
}

func (c *slogCore) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(e.Level) {
		return checked.AddCore(e, c)
	}
	return checked
}

func (c *slogCore) Write(e zapcore.Entry, fields []zapcore.Field) error {
	c.to.LogAttrs(context.Background(), slog.LevelDebug, e.Message, attributes(fields)...)
	return nil
}

func (c *slogCore) Sync() error { return nil }

func attributes(fields []zapcore.Field) []slog.Attr {
	values := zapcore.NewMapObjectEncoder()
	for _, f := range fields {
		f.AddTo(values)
	}
	var list []slog.Attr
	for name, value := range values.Fields {
		list = append(list, slog.Any(name, value))
	}
	return list
}
