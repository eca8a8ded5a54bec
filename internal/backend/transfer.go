package backend

import (
	"errors"
	"time"

	"github.com/locker/locker"
)

// CheckTransfer returns an error if the arguments of [locker.Transferer.Transfer] are invalid.
func CheckTransfer(from locker.Lease, to locker.Request) error {
	switch {
	case from.Key != to.Key:
		return errors.New("the lease and the request are for different keys")
	case from.ID == to.ID:
		return errors.New("the request needs an ID of its own")
	case to.Shared:
		return errors.New("a lease cannot be transferred to a reader")
	}
	if err := (locker.Request{Key: from.Key, ID: from.ID, TTL: to.TTL}).Validate(); err != nil {
		return err
	}
	return to.Validate()
}

// Revocation is the State of a lease that Transfer takes from a holder who may still be working. The
// server then keeps the key at least until that lease would have ended, and the holder learns of the
// loss as after Break. The command relies on this in every backend that processes can share.
type Revocation struct{}

// Revokes reports whether a Transfer from the lease is a [Revocation].
func Revokes(from locker.Lease) bool {
	_, ok := from.State.(Revocation)
	return ok
}

// Received remembers for [FinishedFor] the requests to which Transfer has returned a lease. Their
// callers rely on it, so a call that was delayed on its way to the backend must not shorten it. The
// zero value is ready, and is safe for concurrent use.
type Received struct{ ids Finished }

// Add records that the request has received its lease.
func (r *Received) Add(id string) { r.ids.Add(id) }

// TTL returns how long the server must keep the key after a Transfer, given the time that is left now.
func (r *Received) TTL(to locker.Request, remaining time.Duration) time.Duration {
	if r.ids.Has(to.ID) {
		return max(to.TTL, remaining)
	}
	return to.TTL
}
