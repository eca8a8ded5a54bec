package sqlbackend

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
)

const (
	// connectTimeout backs up the driver's own limit, which may not cover the handshake.
	connectTimeout = 10 * time.Second
	// redialDelay follows an attempt to connect that has timed out.
	redialDelay = 100 * time.Millisecond
	// idlePoll is how often borrowOpen looks for an idle connection.
	idlePoll = time.Millisecond
)

// connect returns an idle connection or a new one. A silent server that has worked before may only be
// paused, so it gets all of connectTimeout, whatever the driver's limit.
func (p *pool) connect(ctx context.Context) (*sql.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	for {
		conn, err := p.db.Conn(ctx)
		switch {
		case err == nil:
			p.hasConnected.Store(true)
			return conn, nil
		case !errors.Is(err, context.DeadlineExceeded):
			if conn := p.borrowOpen(ctx); conn != nil {
				return conn, nil
			}
			return nil, err
		case !p.hasConnected.Load() || !pace.Sleep(ctx, redialDelay):
			return nil, fmt.Errorf("%w: no connection in time: %v", locker.ErrUnavailable, err) //nolint:errorlint // it is not the caller's deadline
		}
	}
}

// borrowOpen waits briefly for a connection that is in use, after the server has refused a new one. It
// returns nil if none becomes idle. Callers look one at a time, because those that lose a race for an
// idle connection would dial again.
func (p *pool) borrowOpen(ctx context.Context) *sql.Conn {
	ctx, cancel := context.WithTimeout(ctx, pace.Silence)
	defer cancel()
	p.borrowing.Lock()
	defer p.borrowing.Unlock()
	for p.db.Stats().OpenConnections > 0 && pace.Sleep(ctx, idlePoll) {
		if p.db.Stats().Idle == 0 {
			continue
		}
		if conn, err := p.db.Conn(ctx); err == nil {
			return conn
		}
	}
	return nil
}
