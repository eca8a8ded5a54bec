package etcdbackend

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/rpc"
)

// zapLogger forwards the client library's log to a slog.Logger instead of stderr.
//
// The library warns of every failed request, even one that the backend has canceled or will repeat.
// The Client already warns when a lock is at risk, so the library's entries are logged at the debug
// level. There is one exception. Until opened is set, no Client exists, so an outage is a warning.
func zapLogger(to *slog.Logger, opened *atomic.Bool) *zap.Logger {
	return zap.New(&slogCore{to: to.With("component", "etcd client"), opened: opened})
}

// slogCore is a zapcore.Core over a slog.Logger.
type slogCore struct {
	to     *slog.Logger
	opened *atomic.Bool
}

func (c *slogCore) Enabled(level zapcore.Level) bool {
	return c.mayWarn(level) || c.to.Enabled(context.Background(), slog.LevelDebug)
}

func (c *slogCore) mayWarn(level zapcore.Level) bool {
	return level >= zapcore.WarnLevel && !c.opened.Load()
}

func (c *slogCore) With(fields []zapcore.Field) zapcore.Core {
	return &slogCore{to: slog.New(c.to.Handler().WithAttrs(attributes(fields))), opened: c.opened}
}

func (c *slogCore) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(e.Level) {
		return checked.AddCore(e, c)
	}
	return checked
}

func (c *slogCore) Write(e zapcore.Entry, fields []zapcore.Field) error {
	level := slog.LevelDebug
	if c.mayWarn(e.Level) && slices.ContainsFunc(fields, isOutage) {
		level = slog.LevelWarn
	}
	c.to.LogAttrs(context.Background(), level, e.Message, attributes(fields)...)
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

func isOutage(field zapcore.Field) bool {
	err, ok := field.Interface.(error)
	return ok && errors.Is(rpc.Classify(err), locker.ErrUnavailable)
}
