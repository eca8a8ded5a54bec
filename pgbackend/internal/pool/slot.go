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

// Slot is one lock's share of a session. From the grant until Free, the session's idle timeout is
// at least the slot's TTL.
type Slot struct {
	*Member
	// Promotable reports that a waiter may keep its lock on this session.
	Promotable bool
	// Sequence is the OID of the session's token sequence, or 0 for transaction IDs.
	Sequence int64

	need       Need
	ready      *task
	turns      chan struct{} // the semaphore in which it has a place while it is the session's waiter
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
	s.Sequence, s.attempting = s.sequence, true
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
	attempt.Timeout, attempt.Sequence = s.pool.timeout("hold", longest), s.Sequence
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
	now, last := s.pool.clock.Now(), s.pingSent
	recent := now.Mono.Sub(last.Mono) < min(s.need.TTL/100, 100*time.Millisecond)
	if !last.Mono.After(after) || now.Parted(last) || !recent && s.ping.Complete() {
		s.ping, s.pingSent = s.SendFirst(s.SQL.Ping()), now
	}
	return s.ping, s.pingSent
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
	if s.held++; s.held == 1 {
		s.heldSince = time.Now()
	}
	if !s.listening { // only maintain stops it, so that it rarely switches
		s.updateListen()
	}
	if s.held == 1 && !s.listening && s.pool.cfg.ListenFrom > 0 {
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
	if s.needs[s.need]--; s.needs[s.need] == 0 {
		delete(s.needs, s.need)
	}
	s.endAttempt()
	if s.slots--; s.slots == 0 {
		s.lastUsed = time.Now()
		if s.shortest/3 < checkInterval {
			s.check.Reset(s.shortest / 3)
		}
	}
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
		<-s.waiter.turns
		s.waiter = nil
	}
}
