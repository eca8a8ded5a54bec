package backend

import "time"

// Grant is a request that a casbackend Store reads and grants in one step. Because the type is
// internal, only the stores of this module can offer that.
type Grant struct {
	Key, ID, Holder string
	TTL             time.Duration
	// Finished reports whether the request has been released or withdrawn.
	Finished func() bool
}
