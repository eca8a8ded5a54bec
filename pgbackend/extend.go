package pgbackend

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/pgbackend/internal/pool"
	"github.com/locker/locker/pgbackend/internal/wire"
)

// batchLimit is the most leases that ExtendBatch accepts. Any number costs one heartbeat for each session.
const batchLimit = 512

// Extend implements [locker.Locker].
func (b *Backend) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	result := b.ExtendBatch(ctx, []locker.Lease{lease})[0]
	return result.Lease, result.Err
}

// BatchLimit implements [locker.BatchExtender].
func (b *Backend) BatchLimit(l locker.Locker) int {
	if l != locker.Locker(b) {
		return 0
	}
	return batchLimit
}

// ExtendBatch implements [locker.BatchExtender]. The leases of a session share one heartbeat.
func (b *Backend) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	results := make([]locker.ExtendResult, len(leases))
	renewals := make([]renewal, len(leases))
	for i, lease := range leases {
		results[i].Lease = lease
		results[i].Err = b.call(ctx, "extend", lease.Key, func(context.Context) error {
			g, err := b.grantOf(lease)
			if err == nil {
				renewals[i] = b.beginRenewal(g)
			}
			return err
		})
	}
	for i, lease := range leases {
		if results[i].Err != nil {
			continue
		}
		results[i].Err = b.call(ctx, "extend", lease.Key, func(ctx context.Context) error {
			extended, err := b.finishRenewal(ctx, renewals[i])
			if err == nil {
				results[i].Lease = extended
			}
			return err
		})
	}
	return results
}

// Shard implements [locker.Sharder]. Each session is a shard.
func (b *Backend) Shard(lease locker.Lease) string {
	g, err := b.grantOf(lease)
	if err != nil {
		return ""
	}
	return strconv.FormatInt(int64(g.reservation.SQL), 16)
}

// A renewal is a heartbeat in flight. It renews the lease if that is valid both before and afterwards.
type renewal struct {
	grant *grant
	reply *wire.Reply   // nil if the lease was over, so that nothing was sent
	sent  clock.Reading // read before the heartbeat was sent
}

// beginRenewal sends a heartbeat, or shares one. It does not wait.
func (b *Backend) beginRenewal(g *grant) renewal {
	r := renewal{grant: g}
	lease, valid := b.currentLease(g)
	if valid {
		r.reply, r.sent = g.reservation.Heartbeat(lease.Start)
	}
	return r
}

// finishRenewal waits for the heartbeat's reply, and returns the renewed lease.
func (b *Backend) finishRenewal(ctx context.Context, r renewal) (locker.Lease, error) {
	g := r.grant
	if r.reply != nil {
		err := awaitHeartbeat(ctx, g.reservation, r.reply)
		switch {
		case err == nil:
			if lease, valid := b.renew(g, r.sent); valid {
				return lease, nil
			}
		case !errors.Is(err, wire.ErrEnded):
			return locker.Lease{}, err
		}
	}
	// The lease is over, but ErrLost also promises that the server has freed the key.
	if err := await(ctx, g.ended); err != nil {
		return locker.Lease{}, cmp.Or(g.reservation.Err(), err)
	}
	return locker.Lease{}, locker.ErrLost
}

// currentLease returns a grant's lease, and whether that is valid.
func (b *Backend) currentLease(g *grant) (_ locker.Lease, valid bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return g.lease(), b.stillHeld(g)
}

// stillHeld ends a lease that has run out, and reports whether it is valid. It requires b.mu.
func (b *Backend) stillHeld(g *grant) bool {
	b.expireIfDue(g)
	return g.state == stateHeld
}

// renew reports whether a lease is valid. If so, it moves the start forward to sent.
func (b *Backend) renew(g *grant, sent clock.Reading) (_ locker.Lease, valid bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.stillHeld(g) {
		return locker.Lease{}, false
	}
	if sent.Mono.After(g.start.Mono) {
		g.start = sent
		g.expiry.Reset(g.remaining()) // in a busy process, timers that fire in vain hold up renewals
	}
	return g.lease(), true
}

// heartbeat restarts the session's idle timeout with a statement sent after the given time.
func heartbeat(ctx context.Context, reservation *pool.Reservation, after time.Time) (sent clock.Reading, err error) {
	reply, sent := reservation.Heartbeat(after)
	return sent, awaitHeartbeat(ctx, reservation, reply)
}

func awaitHeartbeat(ctx context.Context, reservation *pool.Reservation, reply *wire.Reply) error {
	err := reply.Scan(ctx, new(bool))
	abortIfForeign(reservation, err)
	return err
}
