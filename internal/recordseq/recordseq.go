// Package recordseq lets package job keep a record's sequence number with a Lock, from one call to
// the next.
package recordseq

import (
	"context"
	"sync/atomic"
)

// History is what a Lock knows about the writes to a record under its token.
type History struct {
	// Last is the sequence number of the last write under this Lock, or zero.
	Last *atomic.Uint64
	// Attached means that other Locks have had the token before. Last does not cover their writes.
	Attached bool
}

// Key is the key for which a lock's context returns its [History].
type Key struct{}

// From returns the History of the innermost lock of ctx, which must have one.
func From(ctx context.Context) History { return ctx.Value(Key{}).(History) }
