// Package login keeps an etcd client's logins rare.
//
// A login is a password check, which costs the server as much as hundreds of requests. The client library
// logs in for each new stream, and for each request whose token is refused. A fleet that does so after
// a pause keeps the server busy until its locks have expired.
package login

import (
	"context"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/connectivity"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
)

const (
	// timeout limits a login, which may have to wait for those of a whole fleet.
	timeout = time.Minute
	// usualLogin is about how long a login takes on an idle server.
	usualLogin = 100 * time.Millisecond
	// maxEarlyCopies limits the copies that a frozen member causes. The login may only be slow.
	maxEarlyCopies = 5
)

// hedgeBackoff is how long a login may go without a reply before another is sent, although no member
// seems frozen. It is long, because the server may only be busy with other logins.
var hedgeBackoff = pace.Backoff{Min: 2 * time.Second, Max: 16 * time.Second}

// A group lets concurrent callers share a login.
type group struct {
	client *clientv3.Client
	gate   *backend.Gate
	send   func(context.Context) result

	mu      sync.Mutex
	current *call // nil if no login is running
}

type result struct {
	reply *clientv3.AuthenticateResponse
	err   error
}

type call struct {
	done   chan struct{} // closed after result is set
	result result
}

// do returns the result of the running login, and starts one if there is none. The login goes on when
// ctx ends, because the server would check the password all the same.
func (g *group) do(ctx context.Context) result {
	c := g.join()
	if c == nil {
		return result{err: locker.ErrClosed}
	}
	select {
	case <-c.done:
		return c.result
	case <-ctx.Done():
		return result{err: ctx.Err()}
	}
}

// join returns the running login or a new one, or nil if the gate is closed.
func (g *group) join() *call {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.current != nil {
		return g.current
	}
	c := &call{done: make(chan struct{})}
	started := g.gate.Go(func(ctx context.Context) {
		c.result = g.run(ctx)
		g.mu.Lock()
		defer g.mu.Unlock()
		g.current = nil
		close(c.done)
	})
	if started {
		g.current = c
	}
	return g.current
}

// run sends a login, and further copies while there is no reply. It returns the first result.
func (g *group) run(ctx context.Context) result {
	ctx = clientv3.WithRequireLeader(ctx) // or a member without a leader would let the login hang
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var first result
	var once sync.Once
	send := func() {
		r := g.send(ctx)
		if r.err != nil && ctx.Err() != nil { // that is not the caller's deadline
			r.err = ErrNoReply
		}
		once.Do(func() { first = r })
		cancel()
	}
	var copies sync.WaitGroup
	copies.Go(send)
	g.hedge(ctx, func() { copies.Go(send) })
	copies.Wait()
	return first
}

// hedge calls sendCopy whenever another member may do better, until ctx ends.
func (g *group) hedge(ctx context.Context, sendCopy func()) {
	var early, late int // copies
	sent := time.Now()
	for pace.Sleep(ctx, usualLogin) {
		connected := g.client.ActiveConnection().GetState() == connectivity.Ready
		switch {
		case !connected:
			sent = time.Now() // gRPC holds the login back, so no member is late with it
			continue
		case len(g.client.Endpoints()) == 1:
			continue
		case time.Since(sent) >= hedgeBackoff.Delay(late):
			late++
		case early < maxEarlyCopies && memberSeemsFrozen(ctx, g.client):
			early++
		default:
			continue
		}
		sendCopy()
		sent = time.Now()
	}
}
