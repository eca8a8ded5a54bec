package pool

import (
	"errors"
	"slices"

	"github.com/locker/locker/pgbackend/internal/wire"
)

// StaleSessions gets one call past the sessions that have ended unnoticed. Whatever ended one has
// often ended the others too, so only the failure of a new session shows an outage. The zero value
// is ready.
type StaleSessions struct {
	failed   bool
	suspects []*Member // the sessions that were open at the first failure, and still were at the latest
}

// Repeat reports whether err is the end of a session, and the call should try another.
func (s *StaleSessions) Repeat(p *Pool, err error) bool {
	_, connecting := errors.AsType[DialError](err)
	if connecting || !errors.Is(err, wire.ErrEnded) {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	first := !s.failed
	if first {
		s.failed = true
		s.suspects = slices.Clone(p.members)
	}
	before := len(s.suspects)
	s.suspects = slices.DeleteFunc(s.suspects, func(m *Member) bool { return !m.alive() })
	suspectEnded := len(s.suspects) < before // otherwise the session that failed was a new one
	return first || suspectEnded
}

// probeIdle pings the idle sessions after one has gone silent. If they are silent too, they then
// time out together, and not one after another as a call tries them.
func (p *Pool) probeIdle() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range append([]*Member{p.control}, p.members...) {
		if s == nil || s.Session == nil { // it is not open yet
			continue
		}
		idle := s.reservations == 0 && s.Delay() == 0
		if idle {
			s.Send(s.SQL.Ping())
		}
	}
}
