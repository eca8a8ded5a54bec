package etcdbackend

import (
	"context"

	"github.com/locker/locker/etcdbackend/internal/queue"
	"github.com/locker/locker/etcdbackend/internal/rpc"
)

// revoke moves e to a lease of r that outlasts every renewal which the holder can count.
//
// A renewal counts from its start, and only if a later read finds the entry on the holder's lease. So
// the holder's deadline is at most one TTL after the entry has left that lease, and a lease with that
// TTL is enough if it is granted afterwards. The time that the holder has left is not enough: a
// keepalive does not go through Raft, and can arrive after any reading.
func (b *Backend) revoke(ctx context.Context, e queue.Entry, r *request) error {
	granted, err := b.leases.GrantedTTL(ctx, e.Lease)
	if err != nil {
		return err
	}
	if granted == 0 { // the lease has ended, or this member does not know it
		return queue.ErrGone
	}
	r.TTL = max(r.TTL, granted)
	if e.ID != r.ID { // otherwise an earlier call has seized it
		if err := b.seize(ctx, e, r); err != nil {
			return err
		}
		e = r.entry.Entry
	}
	if err := b.replaceLease(ctx, r, r.TTL); err != nil {
		return err
	}
	return b.queues.Move(ctx, e, b.prepareMove(e, r))
}

// seize takes e from its holder, and moves it to an interim lease. That lease must be enough by itself,
// because the move may arrive late, when its sender has gone. So the move is valid only while a short
// lease, the window, exists, and the interim lease outlasts the window by a TTL.
//
// The holder's lease is left for the holder to revoke, because it has the marker.
func (b *Backend) seize(ctx context.Context, e queue.Entry, r *request) error {
	window, err := b.leases.Grant(ctx, b.leaseTTL(rpc.Timeout))
	if err != nil {
		return err
	}
	longestPause := r.TTL // a paused server removes no lease, and a longer pause ends the holder's lock
	latestMove := window.TTL + longestPause + expiryDelay
	if err := b.replaceLease(ctx, r, latestMove+r.TTL); err != nil {
		return err
	}
	return b.queues.Seize(ctx, e, b.prepareMove(e, r), window.ID)
}
