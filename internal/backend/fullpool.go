package backend

import (
	"context"
	"errors"
	"fmt"

	"github.com/locker/locker"
)

// FullPool describes the application's pool while all of its connections are in use. It names the
// server too, because the application's own requests fill the pool when they hang there.
func FullPool(size int) string {
	return fmt.Sprintf("no connection in time: the application's pool is full (limit %d), "+
		"because the application is busy or the server is not replying", size)
}

// MayLackConnection reports whether err is one that a call can get by waiting for a connection.
func MayLackConnection(err error) bool {
	timedOut := errors.Is(err, locker.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded)
	return timedOut && !errors.Is(err, locker.ErrHeld)
}

// Reword returns an error that matches all that err does, but gives cause as its reason. It is for an
// error that blames the server, because the layer whose time limit has passed could not know better.
func Reword(err error, cause string) error {
	if outer, ok := err.(*locker.Error); ok { //nolint:errorlint // keeps *Error outermost
		return Wrap(outer.Backend, outer.Op, outer.Key, Reword(outer.Err, cause))
	}
	return reworded{err, cause}
}

type reworded struct {
	err   error
	cause string
}

func (r reworded) Error() string { return r.cause }

func (r reworded) Unwrap() error { return r.err }
