package etcdbackend

import (
	"context"

	"github.com/locker/locker"
)

// NewWithClock is New with a clock that the test controls.
var NewWithClock = newBackend

// FollowFormerLease lets the tests of acf0be7 compile in internal/test/compat, which does not run the one
// that calls it.
func (*Backend) FollowFormerLease(context.Context, locker.Lease) {}
