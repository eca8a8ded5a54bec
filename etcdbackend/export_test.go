package etcdbackend

import (
	"context"

	"github.com/locker/locker"
)

// NewWithClock is New with a clock that the test controls.
var NewWithClock = newBackend

// FollowFormerLease treats held as a revocation, and returns once that has decided about its surplus.
// The test supplies the readings of the former lease.
func (b *Backend) FollowFormerLease(ctx context.Context, held locker.Lease) {
	const former = 1
	b.followFormerLease(ctx, held.State.(*request), former)
}
