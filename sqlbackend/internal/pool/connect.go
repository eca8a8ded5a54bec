package pool

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/pace"
)

const (
	// redialDelay follows an attempt to connect that has timed out.
	redialDelay = 100 * time.Millisecond
	// idlePoll is how often borrowOpen looks for an idle connection.
	idlePoll = time.Millisecond
	// maxPingTime limits pingTime, because the latest statement may have waited for a row.
	maxPingTime = 3 * time.Second
)

// connect returns an idle connection or a new one. A silent server that has worked before may only be
// paused, so it gets all of outage.Pause, whatever the driver's limit. That also backs up a limit
// that does not cover the handshake.
func (p *Pool) connect(ctx context.Context) (*sql.Conn, error) {
	defer p.beginConnecting(p.db.Stats().Idle)()
	ctx, cancel := context.WithTimeout(ctx, outage.Pause)
	defer cancel()
	for {
		conn, err := p.borrow(ctx)
		switch {
		case err == nil:
			p.hasConnected.Store(true)
			return conn, nil
		case !errors.Is(err, context.DeadlineExceeded):
			if outage.Known(ctx) {
				return nil, err
			}
			if conn := p.borrowOpen(ctx); conn != nil {
				return conn, nil
			}
			return nil, err
		case !p.hasConnected.Load(), outage.Known(ctx), !pace.Sleep(ctx, redialDelay):
			return nil, fmt.Errorf("%w: no connection in time: %v", locker.ErrUnavailable, err) //nolint:errorlint // it is not the caller's deadline
		}
	}
}

// pingTime estimates how long a driver may take to ping an idle connection before it lends it. It is
// zero if there is none.
func (p *Pool) pingTime() time.Duration {
	if p.db.Stats().Idle == 0 {
		return 0
	}
	return min(p.ReplyTime(), maxPingTime)
}

// borrowOpen waits briefly for a connection that is in use, after the server has refused a new one. It
// returns nil if none becomes idle. Callers poll one at a time, because those that lose a race for an
// idle connection would dial again.
func (p *Pool) borrowOpen(ctx context.Context) *sql.Conn {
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
