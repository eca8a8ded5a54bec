package membackend

import (
	"cmp"
	"context"
	"fmt"

	"github.com/locker/locker"
)

// Extend implements [locker.Locker].
func (b *Backend) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	if err := cmp.Or(b.ready(ctx), b.own(lease)); err != nil {
		return lease, failed("extend", lease.Key, err)
	}
	if lease.TTL < locker.MinTTL || lease.TTL > locker.MaxTTL {
		return lease, failed("extend", lease.Key, fmt.Errorf("a TTL of %v is not between %v and %v", lease.TTL, locker.MinTTL, locker.MaxTTL))
	}
	fresh, err := b.store.extend(lease)
	return fresh, failed("extend", lease.Key, err)
}

func (s *Store) extend(lease locker.Lease) (locker.Lease, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.live(lease.Key).holder(lease.ID)
	if g == nil {
		return lease, locker.ErrLost
	}
	return g.renew(lease.TTL), nil
}
