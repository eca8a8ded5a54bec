package membackend

import "github.com/locker/locker"

// Expire revokes a lock as an operator would, and reports whether the key was held. Despite the name,
// the holder sees [locker.ReasonTaken]. Use [Store.Lose] to choose the reason. If readers hold the
// key, they all lose it.
func (s *Store) Expire(key string) bool { return s.evict(key, 0) }

// Lose ends a lock for the given reason, and reports whether the key was held. If readers hold the
// key, they all lose it. The holders are notified before the key passes to a waiter.
func (s *Store) Lose(key string, reason locker.Reason) bool {
	var holders []grant
	s.mu.Lock()
	if k := s.live(key); k != nil {
		for _, g := range k.holders {
			holders = append(holders, *g)
			g.lost = nil
		}
	}
	s.mu.Unlock()
	for _, g := range holders {
		if g.lost != nil {
			g.lost(reason)
		}
	}
	for _, g := range holders {
		s.evict(key, g.lease.Token)
	}
	return len(holders) > 0
}

// SetAvailable starts or ends an outage. During an outage every call, including a wait in progress,
// fails with [locker.ErrUnavailable]. Held locks remain until they expire.
func (s *Store) SetAvailable(available bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.down = !available
	if available {
		return
	}
	for _, k := range s.keys {
		for _, w := range k.waiting {
			close(w.granted)
		}
		k.waiting = nil
	}
}

// available returns an error during an outage.
func (s *Store) available() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.down {
		return locker.ErrUnavailable
	}
	return nil
}
