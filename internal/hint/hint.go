// Package hint has the context values with which a Client tells this module's backends about a request.
// They change when and how a backend sends it, and never who may hold a lock.
package hint

import (
	"context"
	"time"
)

type (
	backlogKey    struct{}
	callerKey     struct{}
	fewLocksKey   struct{}
	overdueKey    struct{}
	persistentKey struct{}
	pollKey       struct{}
)

// WithBacklog returns a context for an Acquire or a Release, with the function that implements [Backlog].
func WithBacklog(ctx context.Context, deadlines func() []time.Time) context.Context {
	return context.WithValue(ctx, backlogKey{}, deadlines)
}

// Backlog returns the deadlines of the calls that are queued behind ctx's request now, in order. Whatever
// delays that request delays them too. A call without a deadline has the zero time.
func Backlog(ctx context.Context) []time.Time {
	if deadlines, ok := ctx.Value(backlogKey{}).(func() []time.Time); ok {
		return deadlines()
	}
	return nil
}

// WithCaller returns a context for a request, with the context of the call that it serves. The two can
// end at different times: a release outlives its caller's context, and a wait for one permit can be
// abandoned for another.
func WithCaller(ctx, caller context.Context) context.Context {
	return context.WithValue(ctx, callerKey{}, caller)
}

// Caller returns the context of the call that ctx's request serves. Without a Client, that is ctx.
func Caller(ctx context.Context) context.Context {
	if caller, ok := ctx.Value(callerKey{}).(context.Context); ok {
		return caller
	}
	return ctx
}

// WithFewLocks returns a context for a scheduled renewal of a Client whose locks are few enough for one
// connection, even to a slow server. The time is the earliest deadline of the renewal's locks.
func WithFewLocks(ctx context.Context, firstDeadline time.Time) context.Context {
	return context.WithValue(ctx, fewLocksKey{}, firstDeadline)
}

// FewLocks returns the time that was given to [WithFewLocks], if any.
func FewLocks(ctx context.Context) (firstDeadline time.Time, ok bool) {
	firstDeadline, ok = ctx.Value(fewLocksKey{}).(time.Time)
	return firstDeadline, ok
}

// MarkOverdue marks the context of a withdrawal that has outlasted the release timeout. A Client sends
// many of these at once, and each waits for seconds. That suits a backend that pipelines its requests. One
// that queues them for a few connections should keep new calls from waiting behind all of them.
func MarkOverdue(ctx context.Context) context.Context {
	return context.WithValue(ctx, overdueKey{}, true)
}

// IsOverdue reports whether ctx is marked with [MarkOverdue].
func IsOverdue(ctx context.Context) bool { return ctx.Value(overdueKey{}) != nil }

// MarkPersistent marks the context of a call that is meant to wait an outage out. The backend then stays
// patient, however long the outage has lasted.
func MarkPersistent(ctx context.Context) context.Context {
	return context.WithValue(ctx, persistentKey{}, true)
}

// IsPersistent reports whether ctx is marked with [MarkPersistent].
func IsPersistent(ctx context.Context) bool { return ctx.Value(persistentKey{}) != nil }

// MarkPoll marks the context of an inspection that a waiter repeats until it gets a permit. A backend may
// answer it from a watch, because a late result only delays the waiter and refuses nobody.
func MarkPoll(ctx context.Context) context.Context { return context.WithValue(ctx, pollKey{}, true) }

// IsPoll reports whether ctx is marked with [MarkPoll].
func IsPoll(ctx context.Context) bool { return ctx.Value(pollKey{}) != nil }
