package backend

import "context"

type holderKey struct{}

// ForHolder marks the context of a read that is part of a renewal or release, so that it does not wait
// behind other reads.
func ForHolder(ctx context.Context) context.Context { return context.WithValue(ctx, holderKey{}, true) }

// IsForHolder reports whether ctx was marked by ForHolder.
func IsForHolder(ctx context.Context) bool { return ctx.Value(holderKey{}) != nil }
