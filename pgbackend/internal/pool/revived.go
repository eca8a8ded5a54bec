package pool

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/locker/locker/internal/backend/pglogin"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/wire"
)

// A revived session is a spare that is in use again. Nothing shows that the server which refused the
// login is still its own. So while the pool has one, it keeps trying to log in:
//
//	the login is refused       the session stays in use
//	it reaches the same server the session becomes an ordinary one
//	it reaches another server  the session is ended, and its locks are lost
//	it fails otherwise         so does a call that needs a session
//
// A call that needs a session waits for a recent login. Renewals and queued waiters have theirs already,
// so the pool logs in for them in the background.

// How long the result of a login is reused. Refused logins load a full server, and can lock an account.
const (
	loginLifetime           = 250 * time.Millisecond // for a call that needs a session
	backgroundLoginLifetime = time.Second
)

var errServerMoved = errors.New("new connections lead to another server")

// revive readies a spare for use, unless a later session is known to have been opened on another server.
func (p *Pool) revive(ctx context.Context, spare *session.Session, t query.Timeout) error {
	own := spare.Send(selectServer) // apart, because its failure would undo the timeout
	if err := spare.Send(spare.SQL.SetTimeout(t)).Wait(ctx); err != nil {
		return err
	}
	p.mu.Lock()
	latest := p.server
	p.mu.Unlock()
	if serversDiffer(ctx, own, latest) {
		return errServerMoved
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.revived = slices.DeleteFunc(p.revived, func(s *session.Session) bool { return s.Err() != nil })
	if !slices.Contains(p.revived, spare) {
		p.revived = append(p.revived, spare)
	}
	return nil
}

// serversDiffer compares two replies to selectServer. A failed one is no evidence: the role may not be
// allowed to run the statement, or its session may have ended.
func serversDiffer(ctx context.Context, a, b *wire.Reply) bool {
	var first, second int64
	known := a.Scan(ctx, &first) == nil && b.Scan(ctx, &second) == nil
	return known && first != second
}

// checkRevived returns nil if a call may use the pool's sessions.
func (p *Pool) checkRevived(ctx context.Context) error {
	p.mu.Lock()
	login := p.refreshLogin(loginLifetime)
	p.mu.Unlock()
	if login == nil {
		return nil
	}
	return login.wait(ctx)
}

// refreshLogin returns a call of checkLogin that is running or has ended within lifetime, and starts one
// if necessary. It returns nil if no revived session is in use. It requires p.mu.
func (p *Pool) refreshLogin(lifetime time.Duration) *task {
	if !p.usesRevived() {
		return nil
	}
	running := p.login != nil && p.loginEnded.IsZero()
	if !running && time.Since(p.loginEnded) >= lifetime {
		p.loginEnded = time.Time{}
		p.login = p.start(p.checkLogin)
	}
	return p.login
}

// usesRevived reports whether a call could get a revived session. It requires p.mu.
func (p *Pool) usesRevived() bool {
	isRevived := func(s *Member) bool { return slices.Contains(p.revived, s.Session) && s.alive() }
	return p.control != nil && isRevived(p.control) || slices.ContainsFunc(p.members, isRevived)
}

// checkLogin tries to log in, and returns nil if that works or is refused.
func (p *Pool) checkLogin(ctx context.Context) error {
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.loginEnded = time.Now()
	}()
	fresh, err := p.dial(ctx, p.timeout("idle", session.SetupTimeout))
	if pglogin.Refused(err) {
		return nil
	}
	if err == nil {
		err = p.settleRevived(ctx, fresh)
		fresh.Close()
	}
	if err != nil {
		return DialError{err}
	}
	return nil
}

// settleRevived ends the revived sessions that the server of a new one does not have. The others become
// ordinary sessions.
func (p *Pool) settleRevived(ctx context.Context, fresh *session.Session) error {
	timer := time.AfterFunc(session.SetupTimeout, func() { fresh.Abort(session.ErrNoReply) })
	defer timer.Stop()
	p.mu.Lock()
	revived := slices.Clone(p.revived)
	p.mu.Unlock()
	for _, s := range revived {
		rows, err := fresh.Send(s.SQL.Find()).Rows(ctx)
		if err != nil {
			return err
		}
		if len(rows) == 0 {
			s.Abort(errServerMoved)
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.revived = slices.DeleteFunc(p.revived, func(s *session.Session) bool { return slices.Contains(revived, s) })
	return nil
}
