package pool

import (
	"context"
	"time"

	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/wire"
)

// waiterTimeout is the idle timeout of a waiter that has not been granted its lock.
const waiterTimeout = time.Second

// maxHeartbeatAge limits how much of its TTL a lock gives up by sharing a heartbeat that has had its
// reply. A lock with a short TTL gives up at most a hundredth.
const maxHeartbeatAge = 100 * time.Millisecond

// Slot is one lock's share of a session. From the grant until Free, the session's idle timeout is
// at least the slot's TTL.
type Slot struct {
	*Member
	// Promotable reports that a waiter may keep its lock on this session.
	Promotable bool
	// Sequence is the OID of the session's token sequence, or 0 for transaction IDs.
	Sequence int64

	need       Need
	ready      *task         // done when the session can serve the slot
	semaphore  chan struct{} // the semaphore in which it has a place while it is the session's waiter
	attempting bool          // it holds a place in attempts
}

// await waits until the session can take an attempt. It frees the slot on failure.
func (s *Slot) await(ctx context.Context) error {
	err := s.ready.wait(ctx)
	if err == nil {
		select {
		case s.attempts <- struct{}{}:
		case <-s.Done():
			err = s.Err()
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	if err != nil {
		s.Free()
		return err
	}
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	s.Sequence = s.sequence
	s.attempting = true
	return nil
}

// SendAcquire sends prefix followed by an attempt to take a key.
func (s *Slot) SendAcquire(prefix string, attempt query.Attempt) *wire.Reply {
	// Choosing the timeout and sending are one step, so the timeout covers every earlier grant.
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	var longest time.Duration
	for need := range s.needs {
		longest = max(longest, need.TTL)
	}
	s.shortest = min(s.shortest, longest)
	attempt.Timeout = s.pool.timeout("hold", longest)
	attempt.Sequence = s.Sequence
	return s.Send(prefix + s.SQL.Acquire(attempt))
}

// WaitPrefix returns the SQL with which a slot from ReserveWaiter waits for a key.
func (s *Slot) WaitPrefix(key query.Key, mode query.Mode, limit time.Duration) string {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	s.shortest = min(s.shortest, waiterTimeout)
	return s.SQL.Wait(key, mode, limit, s.pool.timeout("wait", waiterTimeout))
}

// Heartbeat restarts the idle timeout, and returns the reply and a moment before the send.
//
// Locks share a heartbeat that was sent after the given time, if it is very recent or has no reply
// yet. Heartbeats therefore do not pile up on a stalled session.
func (s *Slot) Heartbeat(after time.Time) (*wire.Reply, clock.Reading) {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	now := s.pool.clock.Now()
	if !s.canShareHeartbeat(after, now) {
		s.ping = s.SendFirst(s.SQL.Ping())
		s.pingSent = now
	}
	return s.ping, s.pingSent
}

// canShareHeartbeat reports whether the session's latest heartbeat can stand in for a new one. It
// requires pool.mu.
func (s *Slot) canShareHeartbeat(after time.Time, now clock.Reading) bool {
	last := s.pingSent
	if !last.Mono.After(after) { // it would not extend the lease
		return false
	}
	if now.Parted(last) { // the machine may have been suspended since
		return false
	}
	maxAge := min(s.need.TTL/100, maxHeartbeatAge)
	recent := now.Mono.Sub(last.Mono) < maxAge
	return recent || !s.ping.Complete()
}

// RefreshTokens makes the session prepare its token source again before the next slot uses it.
func (s *Slot) RefreshTokens() {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	if s.prepared == s.ready {
		s.prepared = nil
	}
}

// Pin records a valid lease, which keeps even a silent session open. A waiter's session becomes
// a shared one.
func (s *Slot) Pin() {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	s.endAttempt()
	s.held++
	first := s.held == 1
	if first {
		s.heldSince = time.Now()
	}
	if !s.listening { // only maintain stops it, so that it rarely switches
		s.updateListen()
	}
	listensLater := !s.listening && s.pool.cfg.ListenFrom > 0
	if first && listensLater {
		s.check.Reset(ListenDelay)
	}
}

// Unpin records that the lease has ended.
func (s *Slot) Unpin() {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	s.held--
}

// Free returns the slot. The session must hold nothing for it, or be gone.
func (s *Slot) Free() {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	s.needs[s.need]--
	if s.needs[s.need] == 0 {
		delete(s.needs, s.need)
	}
	s.endAttempt()
	s.slots--
	if s.slots == 0 {
		s.lastUsed = time.Now()
		if s.resetAfter() < checkInterval {
			s.check.Reset(s.resetAfter())
		}
	}
}

// monopolize gives the slot its session to itself. The caller has taken a place in semaphore, which
// stopWaiting returns. It requires pool.mu.
func (s *Slot) monopolize(semaphore chan struct{}) {
	s.waiter = s
	s.semaphore = semaphore
}

// endAttempt makes room for the next attempt and the next waiter. It requires pool.mu.
func (s *Slot) endAttempt() {
	if s.attempting {
		s.attempting = false
		<-s.attempts
	}
	s.stopWaiting()
}

// stopWaiting lets the next waiter have a session. It requires pool.mu.
func (s *Member) stopWaiting() {
	if s.waiter != nil {
		<-s.waiter.semaphore
		s.waiter = nil
	}
}
