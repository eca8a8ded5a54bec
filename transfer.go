package locker

import "context"

// Transferer is for backend authors. It is an optional interface for a [Locker] that can give a held
// lease to another request. [Lock.Detach] and [Client.Attach] use it.
type Transferer interface {
	// TransfersFor reports whether Transfer can be used beside the Acquire of t. It MUST be false
	// unless t is the receiver: a type that embeds the backend may change the keys.
	TransfersFor(t Transferer) bool

	// Transfer replaces the exclusive lease with from.Key, from.ID and from.Token by a lease for the
	// request to, which is for the same key. It uses no other field of from, which may have been
	// granted by another Locker. The new lease has the TTL and the label of to, and MUST have the same
	// token. All rules for a lease from Acquire apply to it.
	//
	// The step MUST be atomic: the key is never free, waiters keep their places, and of several calls
	// for one lease at most one succeeds. If neither from nor to holds the key, Transfer MUST change
	// nothing and return ErrLost. After any other error the outcome is unknown. Repeating a call that
	// has taken effect MUST return the new lease.
	//
	// Afterwards an Extend or Release of from, even one that is already in flight, MUST NOT affect the
	// new lease. The caller need not release from.
	Transfer(ctx context.Context, from Lease, to Request) (Lease, error)
}
