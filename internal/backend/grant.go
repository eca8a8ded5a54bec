package backend

import (
	"context"
	"time"
)

// Grant is a request that a casbackend Store reads and grants in one step. Because the type is
// internal, only the stores of this module can offer that.
type Grant struct {
	Key, ID, Holder string
	TTL             time.Duration
	// Finished reports whether the request has been released or withdrawn.
	Finished func() bool
}

// Abandoned is the error of a grant whose caller has left while the store awaits the reply. The store
// then takes back by itself whatever it has granted.
type Abandoned struct {
	Err error // of the caller's context
	// Undone waits for that, unless the store seems stuck. It reports whether the request needs no withdrawal.
	Undone func(context.Context) bool
}

func (a *Abandoned) Error() string { return a.Err.Error() }
func (a *Abandoned) Unwrap() error { return a.Err }
