package membackend

import (
	"cmp"
	"context"
	"slices"

	"github.com/locker/locker"
)

// Release implements [locker.Locker].
func (b *Backend) Release(ctx context.Context, lease locker.Lease) error {
	if err := cmp.Or(b.ready(ctx), b.own(lease)); err != nil {
		return failed("release", lease.Key, err)
	}
	return failed("release", lease.Key, b.store.release(lease))
}

// release ends the grant with lease.ID, and otherwise removes that request from the queue.
func (s *Store) release(lease locker.Lease) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	cleanUp := lease.Token == 0
	if k := s.live(lease.Key); k != nil {
		if k.holder(lease.ID) != nil {
			s.finished.Add(lease.ID)
			s.free(lease.Key, k, func(g *grant) bool { return g.lease.ID == lease.ID })
			return nil
		}
		k.waiting = slices.DeleteFunc(k.waiting, func(w *waiter) bool {
			withdrawn := w.req.ID == lease.ID
			if withdrawn {
				close(w.granted)
			}
			return withdrawn
		})
		s.handOff(lease.Key, k) // readers may have waited behind a withdrawn writer
	}
	switch {
	case cleanUp:
		s.finished.Add(lease.ID)
		return nil
	case s.finished.Has(lease.ID):
		return nil
	}
	return locker.ErrLost
}
