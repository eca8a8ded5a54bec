package command

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"

	"github.com/urfave/cli/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/command/supervise"
)

// The exit codes follow sysexits.h and the shell. The help text in main.go explains them.
const (
	exitOK          = 0
	exitNo          = 1
	exitUsage       = 64
	exitUnavailable = 69
	exitHeld        = 75
	exitLost        = 76
	exitCannotRun   = 126
	exitNotFound    = 127
	exitSignal      = 128 // plus the signal's number
)

// usageError is a mistake on the command line.
type usageError struct{ error }

func usagef(format string, args ...any) error { return usageError{fmt.Errorf(format, args...)} }

// commandError is a mistake on the command line whose message introduces a command.
type commandError struct{ message, command string }

func (e commandError) Error() string { return e.message }

// exitError ends the program with a code and no further message.
type exitError int

func (e exitError) Error() string { return fmt.Sprintf("exit code %d", int(e)) }

// A setupError ends in statements for an administrator to paste, so nothing may follow its text.
type setupError struct{ error }

// exitCode reports err and returns the program's exit code. It may not return for a signalError.
func exitCode(err error) int {
	if err == nil {
		return exitOK
	}
	if code, ok := errors.AsType[exitError](err); ok {
		return int(code)
	}
	if s, ok := errors.AsType[signalError](err); ok {
		supervise.Die(s.signal, s.childOnly)
		return exitSignal + int(s.signal)
	}
	if e, ok := errors.AsType[commandError](err); ok {
		printWithCommand(e.message, e.command)
		return exitUsage
	}
	if _, ok := errors.AsType[usageError](err); ok {
		printMessage("%v (see %s --help)", err, commandName)
		return exitUsage
	}
	printMessage("%s", describe(err))
	_, needsSetup := errors.AsType[setupError](err)
	_, noHelpTopic := errors.AsType[cli.ExitCoder](err)
	if needsSetup || noHelpTopic || isBadInput(err) {
		return exitUsage
	}
	return exitUnavailable
}

// describe returns err's text without the library's name, with which every message starts.
func describe(err error) string { return strings.ReplaceAll(err.Error(), "locker: ", "") }

// isBadInput reports whether the URL, a flag or the lock directory must change before a retry.
func isBadInput(err error) bool {
	e, ok := errors.AsType[*locker.Error](err)
	if !ok || isOutage(err) || errors.Is(err, syscall.ENOSPC) {
		return false
	}
	return e.Op == "open" || e.Backend == "file" || e.Op == "acquire" && errors.Is(err, errors.ErrUnsupported)
}

func isOutage(err error) bool {
	return errors.Is(err, locker.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded)
}
