package kubebackend

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
)

const (
	// maxRetryAfter limits a pause. The server itself asks for at most 32 s.
	maxRetryAfter = time.Minute
	// timeToFinish is what a call needs after a pause, for a read and a write.
	timeToFinish = time.Second
)

// A pause holds requests back until the time that Retry-After has set. It does not apply to renewals and
// releases: they cannot wait, and the locker.Client paces them.
type pause struct {
	mu      sync.Mutex
	end     time.Time
	askedOn net.Conn // the first connection to ask for a pause since the last other reply
	// disputed means that no other connection has asked too, and that the client has left that one.
	disputed bool
}

// retryAfter returns the pause that a reply asks for, or 0.
func retryAfter(resp *http.Response) time.Duration {
	header := resp.Header.Get("Retry-After")
	if header == "" && resp.StatusCode != http.StatusTooManyRequests {
		return 0
	}
	seconds, _ := strconv.ParseInt(header, 10, 32) // the API server never sends a date
	return min(time.Duration(max(seconds, 1))*time.Second, maxRetryAfter)
}

// begin starts or lengthens the pause. Moved reports whether the client has left the connection.
func (p *pause) begin(d time.Duration, conn net.Conn, moved bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.end = time.Now().Add(d)
	if p.askedOn == nil {
		p.askedOn = conn
	}
	p.disputed = moved && conn == p.askedOn
}

// lift ends a disputed pause, because a server has served a request.
func (p *pause) lift() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.askedOn = nil
	if p.disputed {
		p.end = time.Time{}
	}
}

// left returns how long a request with the given deadline must still wait. A call that a disputed pause
// would make fail does not wait, because the next server may serve it.
func (p *pause) left(deadline time.Time) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	hurried := !deadline.IsZero() && deadline.Sub(p.end) < timeToFinish
	if p.disputed && hurried {
		return 0
	}
	return time.Until(p.end)
}

// await waits until the pause has ended. It fails at once if that is after ctx's deadline.
func (p *pause) await(ctx context.Context) error {
	deadline, limited := ctx.Deadline()
	for left := p.left(deadline); left > 0; left = p.left(deadline) {
		if limited && time.Until(deadline) < left {
			return backend.Unavailable(fmt.Errorf("the API server has too many requests: retry in %v", left.Round(time.Millisecond)))
		}
		if !pace.Sleep(ctx, left) {
			return ctx.Err()
		}
	}
	return nil
}
