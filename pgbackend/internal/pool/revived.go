package pool

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/locker/locker/internal/backend/pglogin"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/session"
)

// A revived session is a spare that is in use again. Nothing shows that the server which refused the
// login is still its own. So while the pool has one, every call first tries to log in:
//
//	the login is refused       the call goes on
//	it reaches the same server the session becomes an ordinary one
//	it reaches another server  the session is ended, and its locks are lost
//	it fails otherwise         so does the call

var errServerMoved = errors.New("new connections lead to another server")

// revive readies a spare for use, unless a later session has been opened on another server.
func (p *Pool) revive(ctx context.Context, spare *session.Session, t query.Timeout) error {
	var own int64
	if err := spare.Send(spare.SQL.SetTimeout(t)+";"+selectServer).Scan(ctx, &own); err != nil {
		return err
	}
	latest, err := p.latestServer(ctx)
	if err != nil {
		return err
	}
	if own != latest {
		return errServerMoved
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.revived, func(s *session.Session, _ int64) bool { return s.Err() != nil })
	p.revived[spare] = own
	return nil
}

// latestServer returns the server of the latest new session. There must have been one.
func (p *Pool) latestServer(ctx context.Context) (server int64, err error) {
	p.mu.Lock()
	reply := p.server
	p.mu.Unlock()
	err = reply.Scan(ctx, &server)
	return server, err
}

// checkRevived returns nil if a call may use the pool's sessions. Concurrent calls share one login.
func (p *Pool) checkRevived(ctx context.Context) error {
	p.mu.Lock()
	if p.login == nil && p.usesRevived() {
		p.login = p.start(p.checkLogin)
	}
	login := p.login
	p.mu.Unlock()
	if login == nil {
		return nil
	}
	return login.wait(ctx)
}

// usesRevived reports whether a call could get a revived session. It requires p.mu.
func (p *Pool) usesRevived() bool {
	isRevived := func(s *Member) bool {
		_, revived := p.revived[s.Session]
		return revived && s.alive()
	}
	return p.control != nil && isRevived(p.control) || slices.ContainsFunc(p.members, isRevived)
}

// checkLogin tries to log in. If that works, no session stays revived.
func (p *Pool) checkLogin(ctx context.Context) error {
	server, err := p.findServer(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.login = nil
	switch {
	case pglogin.Refused(err):
		return nil
	case err != nil:
		return DialError{err}
	}
	for s, own := range p.revived {
		if own != server {
			s.Abort(errServerMoved)
		}
	}
	clear(p.revived)
	return nil
}

// findServer returns the server that a new session reaches.
func (p *Pool) findServer(ctx context.Context) (int64, error) {
	s, err := p.dial(ctx, p.timeout("idle", session.SetupTimeout))
	if err != nil {
		return 0, err
	}
	defer s.Close()
	ctx, cancel := context.WithTimeout(ctx, pace.Silence)
	defer cancel()
	server, err := p.latestServer(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("%w: %w", session.ErrNoReply, err)
	}
	return server, err
}
