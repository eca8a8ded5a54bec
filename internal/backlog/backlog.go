// Package backlog lets a backend see the calls that a Client has queued behind an Acquire or a Release.
// Whatever delays that request delays them too. It also shows the call that the request itself serves,
// and whether the request is one of a backlog of withdrawals.
package backlog

import (
	"context"
	"time"
)

type contextKey struct{}

// With returns a context for a request, with the function that implements [Deadlines].
func With(ctx context.Context, deadlines func() []time.Time) context.Context {
	return context.WithValue(ctx, contextKey{}, deadlines)
}

// Deadlines returns the deadlines of the calls that are queued behind ctx's request now, in order.
// A call without a deadline has the zero time.
func Deadlines(ctx context.Context) []time.Time {
	if deadlines, ok := ctx.Value(contextKey{}).(func() []time.Time); ok {
		return deadlines()
	}
	return nil
}
