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

// Extend implements [locker.Locker].
func (b *Backend) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	err := b.call(ctx, "extend", lease.Key, func(ctx context.Context) error {
		g, err := b.grantOf(lease)
		if err != nil {
			return err
		}
		extended, err := b.extend(ctx, g)
		if err == nil {
			lease = extended
		}
		return err
	})
	return lease, err
}

// Shard implements [locker.Sharder]. Each session is a shard.
func (b *Backend) Shard(lease locker.Lease) string {
	g, err := b.grantOf(lease)
	if err != nil {
		return ""
	}
	return strconv.FormatInt(int64(g.reservation.SQL), 16)
}

// extend sends a heartbeat. That renews the lease if it is valid both before and afterwards.
func (b *Backend) extend(ctx context.Context, g *grant) (locker.Lease, error) {
	lease, valid := b.renew(g, clock.Reading{}) // a zero time only checks the lease
	if valid {
		sent, err := heartbeat(ctx, g.reservation, lease.Start)
		switch {
		case err == nil:
			lease, valid = b.renew(g, sent)
		case errors.Is(err, wire.ErrEnded):
			valid = false
		default:
			return locker.Lease{}, err
		}
	}
	if valid {
		return lease, nil
	}
	// The lease is over, but ErrLost also promises that the server has freed the key.
	if err := await(ctx, g.ended); err != nil {
		return locker.Lease{}, cmp.Or(g.reservation.Err(), err)
	}
	return locker.Lease{}, locker.ErrLost
}

// renew reports whether a lease is valid. If so, it moves the start forward to sent.
func (b *Backend) renew(g *grant, sent clock.Reading) (_ locker.Lease, valid bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.expireIfDue(g)
	if g.state != stateHeld {
		return locker.Lease{}, false
	}
	if sent.Mono.After(g.start.Mono) {
		g.start = sent
	}
	return g.lease(), true
}

// heartbeat restarts the session's idle timeout with a statement sent after the given time.
func heartbeat(ctx context.Context, reservation *pool.Reservation, after time.Time) (sent clock.Reading, err error) {
	reply, sent := reservation.Heartbeat(after)
	err = reply.Scan(ctx, new(bool))
	abortIfForeign(reservation, err)
	return sent, err
}
