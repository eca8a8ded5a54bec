package main

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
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

// signalQueue receives the signals that run forwards to its child.
type signalQueue chan os.Signal

// catchSignals leaves ignored signals ignored, as nohup expects. The child inherits that only for
// SIGHUP and SIGINT, because Go resets the others.
func catchSignals() signalQueue {
	q := make(signalQueue, 16)
	for _, s := range forwarded {
		if !signal.Ignored(s) {
			signal.Notify(q, s)
		}
	}
	return q
}

// handle reads the queue while there is no child, and calls interrupt for each fatal signal.
func (q signalQueue) handle(interrupt func(error)) (stop func()) {
	return background(func(ctx context.Context) {
		for {
			select {
			case s := <-q:
				if endsWait(s) {
					interrupt(signalError{signal: s.(syscall.Signal)})
				}
			case <-ctx.Done():
				return
			}
		}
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
