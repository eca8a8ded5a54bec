package locker

import "context"

// Sharder is for backend authors. It is an optional interface for a [Locker] whose leases depend on
// several servers or connections that can hang separately. [Client] limits the renewals and
// background releases in flight for each shard, so a hung shard does not delay the others.
type Sharder interface {
	// Shard names the server or connection that would renew lease now. It MUST NOT block or send a
	// request. The lease may be a withdrawal. The number of names in use should be small.
	Shard(lease Lease) string
}

// BatchExtender is for backend authors. It is an optional interface for a [Locker] that can renew
// many leases with one request. Without it, [Client] calls Extend for each lease.
type BatchExtender interface {
	// BatchLimit returns the most leases that ExtendBatch accepts from a Client whose Locker is l.
	// It MUST return 0, which turns batches off, unless l is the receiver: a type that embeds the
	// backend inherits ExtendBatch, which would bypass that type's own Extend.
	BatchLimit(l Locker) int

	// ExtendBatch renews leases and returns one result for each, in the same order. The rules of
	// Extend apply to each lease, and one lease's loss MUST NOT fail the others. The keys are
	// usually distinct and on one shard (see [Sharder]), but the results MUST be correct if they
	// are not.
	ExtendBatch(ctx context.Context, leases []Lease) []ExtendResult
}

// ExtendResult is for backend authors. It is what Extend would have returned for one lease of a
// batch; see [BatchExtender]. Fields may be added.
type ExtendResult struct {
	Lease Lease
	Err   error
}

// BatchInspector is for backend authors. It is an optional interface for an [Inspector] that can
// read many keys with one request. [Client] uses it to find a free permit. Without it, Client calls
// Inspect for each slot.
type BatchInspector interface {
	// InspectsFor reports whether the Inspect of i reads the keys that its Acquire locks, and whether
	// InspectTokens can replace it. It MUST be false unless i is the receiver: a type that embeds the
	// backend may change the keys.
	InspectsFor(i Inspector) bool

	// InspectTokens takes from 1 to [MaxPermits] keys. It MUST return, in the same order, the Token
	// that Inspect would report for each, and 0 where Inspect could not determine the holder.
	InspectTokens(ctx context.Context, keys []string) ([]uint64, error)
}
