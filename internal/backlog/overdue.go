package backlog

import "context"

type overdueKey struct{}

// MarkOverdue marks the context of a withdrawal that has outlasted the release timeout. A Client sends
// many of these at once, and each waits for seconds. That suits a backend that pipelines its requests. One
// that queues them for a few connections should keep new calls from waiting behind all of them.
func MarkOverdue(ctx context.Context) context.Context {
	return context.WithValue(ctx, overdueKey{}, true)
}

// IsOverdue reports whether ctx is marked with [MarkOverdue].
func IsOverdue(ctx context.Context) bool { return ctx.Value(overdueKey{}) != nil }
