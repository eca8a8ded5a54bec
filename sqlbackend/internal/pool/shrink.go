package pool

import (
	"context"
	"time"

	"github.com/locker/locker/internal/pace"
)

// In a pause of the server, each statement opens a connection. A fleet that kept them all would leave
// none for the application, so a pool that was opened from a URL closes those that it no longer needs.
const (
	// surplusAfter is how long a connection is kept after it was last needed. It exceeds the interval
	// of renewals at the default TTL, which would otherwise log in each time.
	surplusAfter = 6 * time.Second
	// shrinkInterval is how often a pool that has grown looks for a surplus.
	shrinkInterval = 500 * time.Millisecond
	// quietConns is what a quiet client needs: one connection for a call, and one for the clean-up.
	quietConns = 2
	// keepAllFrom is the reply time from which a pool keeps its connections. A login takes several round
	// trips, so on a slow server the next calls might not get them back in time.
	keepAllFrom = 250 * time.Millisecond
)

type fromURLKey struct{}

// MarkFromURL marks the context of a sqlbackend.New whose *sql.DB the application has not configured.
func MarkFromURL(ctx context.Context) context.Context {
	return context.WithValue(ctx, fromURLKey{}, true)
}

// ShrinkIfFromURL lets the pool close its surplus connections, if ctx is marked with [MarkFromURL].
func (p *Pool) ShrinkIfFromURL(ctx context.Context) {
	if ctx.Value(fromURLKey{}) != nil {
		p.gate.Go(p.shrink)
	}
}

// noteGrowth wakes shrink.
func (p *Pool) noteGrowth() {
	select {
	case p.grown <- struct{}{}:
	default:
	}
}

// shrink closes surplus connections after each growth, until one is left.
func (p *Pool) shrink(ctx context.Context) {
	for {
		select {
		case <-p.grown:
		case <-ctx.Done():
			return
		}
		for p.db.Stats().OpenConnections > 1 && pace.Sleep(ctx, shrinkInterval) {
			needed := max(1, p.places.usedWithin(surplusAfter))
			if p.db.Stats().Idle > needed && p.ReplyTime() < keepAllFrom {
				p.closeIdleBeyond(needed)
			}
		}
	}
}
