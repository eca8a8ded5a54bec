// Package polling marks the inspections that a waiter repeats until it gets a permit. A backend may
// answer them from a watch, because a late result only delays the waiter and refuses nobody.
package polling

import "context"

type key struct{}

// Mark marks the context of an inspection that will soon be repeated.
func Mark(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, true) }

// IsMarked reports whether ctx was marked by [Mark].
func IsMarked(ctx context.Context) bool { return ctx.Value(key{}) != nil }
