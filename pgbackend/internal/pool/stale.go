package pool

import (
	"errors"

	"github.com/locker/locker/pgbackend/internal/wire"
)

// StaleSessions gets one call past the sessions that have ended unnoticed. Whatever ended one has
// often ended the others too, so only the failure of a new session shows an outage. The zero value
// is ready.
type StaleSessions struct {
	failures int
	suspects int // the sessions that were left after the first failure
}

// Repeat reports whether err is the end of a session, and the call should try another.
func (s *StaleSessions) Repeat(p *Pool, err error) bool {
	if _, connecting := errors.AsType[DialError](err); connecting || !errors.Is(err, wire.ErrEnded) {
		return false
	}
	if s.failures == 0 {
		s.suspects = p.size()
	}
	s.failures++
	return s.failures <= s.suspects+1
}

// size returns the number of sessions that are not known to have ended.
func (p *Pool) size() (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.members {
		if s.alive() {
			n++
		}
	}
	return n
}

// probeIdle pings the idle sessions after one has gone silent. If they are silent too, they then
// time out together, and not one after another as a call tries them.
func (p *Pool) probeIdle() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range append([]*Member{p.control}, p.members...) {
		idle := s != nil && s.Session != nil && s.slots == 0 && s.Delay() == 0
		if idle {
			s.Send(s.SQL.Ping())
		}
	}
}
