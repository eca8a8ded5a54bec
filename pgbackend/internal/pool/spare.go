package pool

import (
	"context"
	"slices"

	"github.com/locker/locker/internal/backend/pglogin"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/session"
)

// After a change of password, or on a full server, a session that was closed for being idle cannot be
// replaced. So the last ones stay open as spares, which send nothing. A spare is used only while the
// server refuses the login, because a firewall may have dropped it, or the server's name may have moved.

// minSessions is how many sessions, spares included, outlast any idle time: one for locks, and one
// for control.
const minSessions = 2

// keepSpare takes over the session of a member that was removed for being idle.
func (p *Pool) keepSpare(s *session.Session) {
	s.Send(s.SQL.SetTimeout(p.timeout("idle", 0)))
	p.mu.Lock()
	p.spares = append(p.spares, s)
	p.mu.Unlock()
	p.trimSpares()
}

// trimSpares closes the oldest spares that minSessions does not call for.
func (p *Pool) trimSpares() {
	p.mu.Lock()
	defer p.mu.Unlock()
	wanted := max(0, minSessions-p.openSessions())
	for len(p.spares) > wanted {
		oldest := p.spares[0]
		started := p.gate.Go(func(context.Context) { oldest.Close() })
		if !started {
			return // Close closes it
		}
		p.spares = slices.Delete(p.spares, 0, 1)
	}
}

// openSessions counts the sessions that are connected, except for spares. It requires p.mu.
func (p *Pool) openSessions() (n int) {
	for _, s := range append([]*Member{p.control}, p.members...) {
		if s != nil && s.Session != nil && s.alive() {
			n++
		}
	}
	return n
}

// takeSpare returns the newest spare, or nil.
func (p *Pool) takeSpare() *session.Session {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := len(p.spares) - 1
	if last < 0 {
		return nil
	}
	spare := p.spares[last]
	p.spares = p.spares[:last]
	return spare
}

// selectServer identifies a server by when it started.
const selectServer = "SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1e6)::int8"

// dial opens a new session, and sets p.server without waiting for the reply.
func (p *Pool) dial(ctx context.Context, t query.Timeout) (*session.Session, error) {
	s, err := p.cfg.Dialer.Dial(ctx, t, p.cfg.Notified)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// Behind a pooler the statement costs a round trip, and only a direct session can become a spare.
	if hadDirect := p.server != nil; hadDirect || !s.Pooled() {
		p.server = s.Send(selectServer)
	}
	return s, nil
}

// connect opens a session. If the server refuses the login, it returns a spare that still works.
func (p *Pool) connect(ctx context.Context, t query.Timeout) (*session.Session, error) {
	s, err := p.dial(ctx, t)
	if !pglogin.Refused(err) {
		return s, err
	}
	ctx, cancel := context.WithTimeout(ctx, pace.Silence)
	defer cancel()
	for ctx.Err() == nil {
		spare := p.takeSpare()
		if spare == nil {
			break
		}
		failure := p.revive(ctx, spare, t)
		if failure == nil {
			return spare, nil
		}
		spare.Abort(failure)
		spare.Close()
	}
	return nil, err
}
