package membackend

import "github.com/locker/locker"

// Expire revokes a lock as an operator would, and reports whether the key was held. Despite the name,
// the holder sees [locker.ReasonTaken]. Use [Store.Lose] to choose the reason.
func (s *Store) Expire(key string) bool { return s.evict(key, 0) }

// Lose ends a lock for the given reason, and reports whether the key was held.
// The holder is notified before the key passes to a waiter.
func (s *Store) Lose(key string, reason locker.Reason) bool {
	s.mu.Lock()
	k := s.live(key)
	if k == nil {
		s.mu.Unlock()
		return false
	}
	token, lost := k.holder.lease.Token, k.holder.lost
	k.holder.lost = nil
	s.mu.Unlock()
	if lost != nil {
		lost(reason)
	}
	s.evict(key, token)
	return true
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
