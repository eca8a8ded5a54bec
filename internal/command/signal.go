package command

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
)

// signalError ends the program with the signal that killed the child or interrupted a wait.
type signalError struct {
	signal    syscall.Signal
	childOnly bool // the child had the terminal, so locker's process group did not get the signal
}

func (e signalError) Error() string { return e.signal.String() }

// untilSignal returns a context that the first SIGINT or SIGTERM cancels. A second one is fatal.
func untilSignal(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	go func() {
		select {
		case s := <-signals:
			signal.Stop(signals)
			cancel(signalError{signal: s.(syscall.Signal)})
		case <-ctx.Done():
		}
	}()
	return ctx, func() {
		signal.Stop(signals)
		cancel(nil)
	}
}

// interruptedBy returns the signalError that canceled ctx, or nil.
func interruptedBy(ctx context.Context) error {
	if s, ok := errors.AsType[signalError](context.Cause(ctx)); ok {
		return s
	}
	return nil
}

// handleSignals calls interrupt for each fatal signal that arrives while there is no child.
func (j *job) handleSignals(interrupt func(error)) (stop func()) {
	return background(func(ctx context.Context) {
		j.signals.Handle(ctx, func(s syscall.Signal) { interrupt(signalError{signal: s}) })
	})
}

// afterTermination calls f if SIGHUP, SIGINT or SIGTERM arrives before stop. Unlike handleSignals, it
// leaves the signal in the job's queue, where it still limits the release.
func afterTermination(f func()) (stop func()) {
	signals := []os.Signal{syscall.SIGTERM}
	for _, s := range []os.Signal{syscall.SIGHUP, os.Interrupt} {
		if !signal.Ignored(s) { // nohup ignores the first, and a shell's background job the second
			signals = append(signals, s)
		}
	}
	ctx, cancel := signal.NotifyContext(context.Background(), signals...)
	unregister := context.AfterFunc(ctx, f)
	return func() {
		unregister()
		cancel()
	}
}

// releaseAfterSignal is how long a run that was told to end still tries to release or keep its lock.
// Docker kills it after ten seconds.
const releaseAfterSignal = 5 * time.Second

// limitRelease is called when the release begins, and stop when it has ended. If a fatal signal arrives
// before or during the release, it closes l once the release has taken releaseAfterSignal, or sooner after
// the record of a failure. The exit status stays the command's.
func (j *job) limitRelease(l locker.Locker) (stop func()) {
	deadline := time.Now().Add(j.failure.leftForRelease())
	return background(func(ctx context.Context) {
		told := j.exit.interrupt != nil || j.failure.enforced
		if !told && j.ticket == nil { // runStep handles the signals of a step
			j.stopped = j.awaitSignal(ctx)
			told = j.stopped != nil
		}
		if told && pace.Sleep(ctx, time.Until(deadline)) {
			_ = l.Close() // the release reports its failure
		}
	})
}

// awaitSignal returns the first fatal signal as a signalError, or nil if ctx is done first.
func (j *job) awaitSignal(ctx context.Context) error {
	ctx, interrupt := context.WithCancelCause(ctx)
	defer interrupt(nil)
	j.signals.Handle(ctx, func(s syscall.Signal) { interrupt(signalError{signal: s}) })
	return interruptedBy(ctx)
}

// exitAfterSignal ends the program if stop is not called within grace of a fatal signal.
func (j *job) exitAfterSignal(grace time.Duration) (stop func()) {
	return background(func(ctx context.Context) {
		j.signals.Handle(ctx, func(s syscall.Signal) {
			if pace.Sleep(ctx, grace) {
				os.Exit(exitCode(signalError{signal: s}))
			}
		})
	})
}

// background runs f on a goroutine. stop cancels f's context and waits. It may be called again.
func background(f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		f(ctx)
	}()
	return func() {
		cancel()
		<-done
	}
}
