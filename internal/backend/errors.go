package backend

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/locker/locker"
)

// Wrap returns err as a [*locker.Error]. It leaves alone nil and the plain results of a call:
// ErrLost, ErrHeld and a *HeldError. It copies key, whose memory the caller may reuse.
//
//nolint:errorlint // a wrapped ErrHeld or ErrLost is not a plain result
func Wrap(backend, op, key string, err error) error {
	if _, held := err.(*locker.HeldError); held || err == nil || err == locker.ErrHeld || err == locker.ErrLost {
		return err
	}
	return &locker.Error{Op: op, Key: strings.Clone(key), Backend: backend, Err: err}
}

// Interrupted makes a failed call's error match the reason why ctx ended, if it has ended.
// The context comes from [Gate.Enter], and the call must not have left the gate yet.
func Interrupted(ctx context.Context, err error) error {
	switch {
	case err == nil || ctx.Err() == nil:
		return err
	case errors.Is(context.Cause(ctx), locker.ErrClosed):
		return locker.ErrClosed
	case errors.Is(err, ctx.Err()):
		return err
	}
	return fmt.Errorf("%w: %w", ctx.Err(), err)
}

// Unavailable makes a non-nil err match [locker.ErrUnavailable].
func Unavailable(err error) error {
	if err == nil || errors.Is(err, locker.ErrUnavailable) {
		return err
	}
	return fmt.Errorf("%w: %w", locker.ErrUnavailable, err)
}

// Refused returns an error with err's message that also matches [locker.ErrRefused].
func Refused(err error) error { return refusal{err} }

type refusal struct{ error }

func (r refusal) Unwrap() []error { return []error{r.error, locker.ErrRefused} }

// AfterWrite returns an error that matches all that err does, except for [locker.ErrRefused]. It is for a
// call whose last request was refused, although an earlier one may have taken effect.
func AfterWrite(err error) error { return afterWrite{err} }

type afterWrite struct{ error }

func (e afterWrite) Is(target error) bool {
	return target != locker.ErrRefused && errors.Is(e.error, target)
}

func (e afterWrite) As(target any) bool { return errors.As(e.error, target) }

// Setup returns an error with err's message for which [NeedsSetup] is true.
func Setup(err error) error { return setup{err} }

type setup struct{ error }

func (s setup) Unwrap() error { return s.error }

// NeedsSetup reports whether an administrator has to create a table or grant a permission before a
// call can succeed.
func NeedsSetup(err error) bool {
	_, ok := errors.AsType[setup](err)
	return ok
}

// RiskKey is a log attribute that makes the command print a warning in scripts too.
const RiskKey = "risk"
