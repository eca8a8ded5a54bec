package rpc

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/connectivity"
)

const (
	// redialWait is how long Redial waits. gRPC reports a dial that succeeds, but not one that fails again.
	redialWait = 50 * time.Millisecond
	// redialInterval is the least time between two forced dials, however many calls fail.
	redialInterval = 250 * time.Millisecond
)

// redials spaces the dials that Redial forces.
type redials struct {
	mu     sync.Mutex
	latest time.Time
}

// start returns when the latest forced dial began, after calling dial if that is due.
func (r *redials) start(dial func()) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.latest) >= redialInterval {
		r.latest = time.Now()
		dial()
	}
	return r.latest
}

// Redial is like [Conn.Err], but first tries the endpoints once more. The server may have returned
// since gRPC's last dial, and the application's client can take minutes to make the next.
func (c *Conn) Redial(ctx context.Context) error {
	conn := c.client.ActiveConnection()
	if conn.GetState() != connectivity.TransientFailure {
		return nil
	}
	began := c.redials.start(c.resetBackoff)
	ctx, cancel := context.WithDeadline(ctx, began.Add(redialWait))
	defer cancel()
	conn.WaitForStateChange(ctx, connectivity.TransientFailure)
	return c.Err()
}

// resetBackoff makes gRPC dial at once.
func (c *Conn) resetBackoff() {
	c.endpoints.RLock()
	defer c.endpoints.RUnlock()
	c.client.ActiveConnection().ResetConnectBackoff()
}
