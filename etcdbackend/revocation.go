package etcdbackend

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/rpc"
	"github.com/locker/locker/internal/pace"
)

// A revocation moves the holder's entry to a lease with the holder's whole TTL, and not with the time
// that it has left. A keepalive does not go through Raft, so one that was sent before the move can renew
// the former lease after any reading of it, and the holder may count it. The surplus is given back
// once the former lease has run out, or the holder would no longer count such a keepalive.
//
// With a TTL of 60 s, of which 20 s are left:
//
//	time   holder                            revocation
//	 0 s   sends a keepalive, and a read
//	       that finds its entry
//	 1 s                                     moves the entry to a new lease, which ends at 61 s
//	 2 s                                     reads that the former lease has 18 s left
//	 9 s   the keepalive arrives, and counts:
//	       the lock is valid until 60 s
//	11 s                                     reads again, and can trust the result
//
// Trusting the reading at 2 s would free the key at about 20 s. A renewal counts only if its read
// preceded the move, and its keepalive took at most 10 s. So a reading from 11 s on includes every
// keepalive that counts, and the entry can move to a lease that just outlasts it.
//
// If the former lease disappears instead, the key is freed only if the latest reading found that lease
// in its last second, and that second has passed. Otherwise the holder may have revoked it, and may still
// be stopping its work, so the new lease runs its course.

// formerLeasePoll is how often a revocation reads the holder's former lease.
const formerLeasePoll = 250 * time.Millisecond

// followFormerLease makes r, which has revoked a lock, end with the holder's former lease. If anything
// fails, r keeps the key for its own TTL, which is safe.
func (b *Backend) followFormerLease(ctx context.Context, r *request, former clientv3.LeaseID) {
	settled := time.Now().Add(rpc.Timeout) // see lease.Renewal.Confirm
	var expiresBy time.Time                // if it was in its last second at the latest reading
	for {
		asked := time.Now()
		left, exists, err := b.leases.Left(ctx, former)
		switch {
		case err != nil:
			return
		case !exists:
			// A holder that is alive revokes its lease at once, while its work is still stopping.
			if ranOut := !expiresBy.IsZero(); ranOut && pace.Sleep(ctx, time.Until(expiresBy)) {
				_ = b.release(ctx, r)
			}
			return
		case asked.After(settled) && left > b.minTTL:
			b.shorten(ctx, r, left)
			return
		case left > 0:
			expiresBy = time.Time{}
		case expiresBy.IsZero():
			expiresBy = time.Now().Add(time.Second)
		}
		if !pace.Sleep(ctx, formerLeasePoll) {
			return
		}
	}
}

// shorten moves the entry of r to a new lease that outlasts one with the given time left.
func (b *Backend) shorten(ctx context.Context, r *request, left time.Duration) {
	if err := r.lock(ctx, nil); err != nil {
		return
	}
	defer r.unlock()
	saves := left < r.TTL // during an election, a lease can seem to last for ever
	if r.state != stateHeld || r.withdrawn() || !saves {
		return
	}
	r.TTL = left + time.Second // left is rounded down
	if err := b.takeEntry(ctx, locker.Lease{Key: r.Key, ID: r.ID, Token: uint64(r.ticket.Revision)}, r); err == nil {
		b.discardSuperseded(r)
	}
}
