package pool

import (
	"context"
	"database/sql"
	"time"
)

// While a server is in trouble, each statement opens a connection. A fleet that kept them all would leave
// none for the application, so afterwards a pool from a URL closes those that it no longer needs.
//
// What a burst opens on a healthy server is left to the pool's idle time. If the next burst had to log
// in, calls with a short deadline would fail, and so would renewals on a server that has become slow.
const (
	// troubledReply is the reply time that counts as trouble. Nothing is closed while replies take that
	// long, because a login takes several of them.
	troubledReply = 250 * time.Millisecond
	// surplusAfter is how long a connection is kept after it was last needed. It exceeds the interval
	// of renewals at the default TTL, which would otherwise log in each time.
	surplusAfter = 6 * time.Second
	// The pool looks for a surplus every shrinkInterval, until shrinkFor after the latest trouble.
	shrinkInterval = 500 * time.Millisecond
	shrinkFor      = 30 * time.Second
)

type fromURLKey struct{}

// MarkFromURL marks the context of a sqlbackend.New whose *sql.DB the application has not configured.
func MarkFromURL(ctx context.Context) context.Context {
	return context.WithValue(ctx, fromURLKey{}, true)
}

// ShrinkIfFromURL lets the pool close its surplus connections, if ctx is marked with [MarkFromURL].
// Earlier trouble does not count, because setting up a table can be slow on a healthy server.
func (p *Pool) ShrinkIfFromURL(ctx context.Context) {
	if ctx.Value(fromURLKey{}) == nil {
		return
	}
	select {
	case <-p.troubled:
	default:
	}
	p.gate.Go(p.shrink)
}

// noteTrouble reports a slow or overdue reply, or a connection that has failed.
func (p *Pool) noteTrouble() {
	select {
	case p.troubled <- struct{}{}:
	default:
	}
}

// noteIfSlow reports a slow reply as trouble, unless the statement was first prepared. That takes four
// round trips, so a distant server would seem to be in trouble.
func (p *Pool) noteIfSlow(conn *sql.Conn, sent time.Time) {
	if time.Since(sent) < troubledReply {
		return
	}
	var prepared time.Time
	withDriverConn(conn, func(c interface{ LastPrepared() time.Time }) { prepared = c.LastPrepared() })
	if prepared.Before(sent) {
		p.noteTrouble()
	}
}

// shrink closes surplus connections for a while after any trouble, or until it has closed all but one.
func (p *Pool) shrink(ctx context.Context) {
	var until time.Time
	var next <-chan time.Time // nil while there has been no recent trouble
	for {
		select {
		case <-p.troubled:
			until = time.Now().Add(shrinkFor)
		case <-next:
			next = nil
			oneIsLeft := p.closeSurplus()
			if oneIsLeft { // what is opened from now on is not due to the trouble
				until = time.Time{}
			}
		case <-ctx.Done():
			return
		}
		if next == nil && time.Now().Before(until) {
			next = time.NewTimer(shrinkInterval).C
		}
	}
}

// closeSurplus closes as many idle connections as have not been needed lately, but never the last.
// It reports whether it has closed all the others.
func (p *Pool) closeSurplus() bool {
	needed := max(1, p.places.usedWithin(surplusAfter))
	if p.db.Stats().Idle <= needed || p.ReplyTime() >= troubledReply {
		return false
	}
	p.closeIdleBeyond(needed)
	return p.db.Stats().OpenConnections == 1
}
