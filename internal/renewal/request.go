package renewal

import (
	"context"
	"time"
)

// Request is one call to the server, for one or more entries.
type Request[T any] struct {
	// Context is canceled when the result no longer matters, or to make room for another request.
	Context context.Context
	// Values are the values of the entries to renew.
	Values []T
	// Behind, if not zero, says that the Scheduler has begun to fall behind, and by how much. It is
	// set once until the Scheduler has kept up for the length of a lease.
	Behind time.Duration

	cancel   context.CancelFunc // cancels Context
	entries  []*Entry[T]        // in the order of Values
	awaiting int                // how many of them await the result
	sent     time.Time          // when the request was created

	// These are not set for a request from Scheduler.Begin.
	shard      *shard[T]     // whose limits it counts against
	retry      bool          // its first entry had already been tried in this term
	term       Term          // of its first entry
	maxLatency time.Duration // the highest latency that the reply can establish
}

// IsScheduled reports whether the Scheduler sent r, and not the caller of [Scheduler.Begin].
func (r *Request[T]) IsScheduled() bool { return r.shard != nil }

// Result is what a Request did for one entry.
type Result struct {
	Outcome Outcome
	Term    Term // the lease's latest term, for Renewed
}

// Outcome classifies a [Result].
type Outcome uint8

// The outcomes.
const (
	Abandoned Outcome = iota // the call was canceled or superseded, which says nothing about the server
	Renewed                  // the server renewed the lease
	Lost                     // the server replied that the lease has ended
	Failed                   // the server or the network failed
	Repeat                   // the reply cannot be used, and the request must be repeated at once
)

// isReply reports whether the outcome shows that the server is working.
func (o Outcome) isReply() bool { return o != Abandoned && o != Failed }

// newRequest returns a request that the entries await.
func newRequest[T any](ctx context.Context, entries []*Entry[T], now time.Time) *Request[T] {
	r := &Request[T]{Values: make([]T, len(entries)), entries: entries, awaiting: len(entries), sent: now}
	r.Context, r.cancel = context.WithCancel(ctx)
	for i, e := range entries {
		r.Values[i] = e.value
		e.awaited = append(e.awaited, r)
		e.running++
	}
	return r
}
