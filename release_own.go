package locker

import (
	"context"
	"log/slog"
	"runtime/debug"
	"time"

	"github.com/locker/locker/internal/pace"
)

// runOwnRelease runs a release that a call such as Do makes by itself, and returns its result. That does
// not hold up the caller: once ctx is done and the server has been silent, runOwnRelease returns nil, and
// the release goes on in the background. A healthy server replies sooner, so a canceled call still leaves
// the key free.
//
// If the release panics while the caller waits, as an observer may, the panic continues in the caller.
// Otherwise it is logged. The caller has added the release to the Client's work.
func (l *Lock) runOwnRelease(ctx context.Context, release func() error) error {
	if ctx.Done() == nil {
		defer l.client.work.Done()
		return release()
	}
	type outcome struct {
		err      error
		panicked any
	}
	outcomes := make(chan outcome)
	callerLeft := make(chan struct{})
	defer close(callerLeft)
	silentAt := time.Now().Add(pace.Silence)
	go func() {
		defer l.client.work.Done()
		var out outcome
		defer func() {
			out.panicked = recover()
			select {
			case outcomes <- out:
			case <-callerLeft:
				l.logPanic(out.panicked)
			}
		}()
		out.err = release()
	}()

	var out outcome
	select {
	case out = <-outcomes:
	case <-ctx.Done():
		silent := time.NewTimer(time.Until(silentAt))
		defer silent.Stop()
		select {
		case out = <-outcomes:
		case <-silent.C:
		}
	}
	repanic(out.panicked)
	return out.err
}

// repanic continues a panic, given the result of recover.
func repanic(recovered any) {
	if recovered != nil {
		panic(recovered)
	}
}

// withoutCaller calls the observer through report, in a goroutine whose panic no caller could recover.
func (l *Lock) withoutCaller(report func()) {
	defer func() { l.logPanic(recover()) }()
	report()
}

// logPanic logs a panic, given the result of recover. It must run in the function that has recovered, while
// the stack still shows the cause.
func (l *Lock) logPanic(recovered any) {
	if recovered == nil {
		return
	}
	logger := l.settings.logger
	if !logger.Enabled(l.ctx, slog.LevelError) { // as by default; a panic must not vanish
		logger = slog.Default()
	}
	logger.ErrorContext(l.ctx, "panic in the background", "key", l.Key(), "panic", recovered, "stack", string(debug.Stack()))
}
