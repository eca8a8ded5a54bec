package backend

import (
	"errors"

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
