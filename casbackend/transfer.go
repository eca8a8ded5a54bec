package casbackend

import (
	"context"
	"strings"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// senderLifetime is how long after a Transfer, or after the last attempt to withdraw it, a withdrawal
// still stops its write.
const senderLifetime = time.Minute

// TransfersFor implements [locker.Transferer].
func (b *Backend) TransfersFor(t locker.Transferer) bool { return t == locker.Transferer(b) }

// Transfer implements [locker.Transferer]. It is one conditional write, so a write of the former
// holder that is still in flight meets another version.
func (b *Backend) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (locker.Lease, error) {
	from.Key, from.ID = strings.Clone(from.Key), strings.Clone(from.ID)
	to = copyRequest(to)
	lease := locker.Lease{Key: to.Key, ID: to.ID, Holder: to.Holder, Token: from.Token}
	err := b.call(ctx, "transfer", from.Key, func(ctx context.Context) error {
		if err := backend.CheckTransfer(from, to); err != nil {
			return err
		}
		if isReserved(from.Key) {
			return locker.ErrLost
		}
		b.finished.Add(from.ID) // a late copy of its request must not be granted again
		if err := b.bar(ctx, from.ID); err != nil {
			return err
		}
		return b.update(backend.ForHolder(ctx), from.Key, func(ctx context.Context, e Entry) error {
			b.senders.Put(to.ID, from.ID)
			heldByEither := e.heldBy(from.ID) || e.heldBy(to.ID) // a repeated call finds the new holder
			holds := heldByEither && e.Token == from.Token
			if !holds || b.finished.Has(to.ID) { // checked after the read: see withdraw
				return locker.ErrLost
			}
			lease.TTL = b.received.TTL(to, e.remaining())
			if backend.Revokes(from) {
				lease.TTL = max(lease.TTL, e.remaining())
			}
			return b.grant(ctx, &lease, e.Version)
		})
	})
	if err != nil {
		return locker.Lease{}, err
	}
	b.received.Add(to.ID)
	lease.TTL = to.TTL
	return lease, nil
}
