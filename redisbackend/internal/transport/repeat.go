package transport

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/pace"
)

const (
	// maxRejections is how often a request is repeated after a reply that says "not now".
	maxRejections = 2
	// rejectionPause precedes such a repeat. The connection stays busy meanwhile.
	rejectionPause = 20 * time.Millisecond
	// flushValidity is how long the result of a flush of the application's pool also serves other
	// requests. Those that time out together then cause one flush.
	flushValidity = time.Second
)

// setbacks is what has happened to a request so far.
type setbacks struct {
	stale      int // connections that were broken or led to a replica
	firstStale time.Time
	pooled     int // connections that the application's pool had left after the first of those
	rejections int
	timedOut   bool
}

// repeats reports whether r should be sent again after the error that it has just met on c. Every
// script is safe to repeat. A pooled connection says nothing about the server, so r gives up only
// after a new connection has failed too.
func (c *conn) repeats(r *Request) bool {
	switch err := r.result.Err; {
	case isStale(err):
		return c.repeatsStale(&r.setbacks)
	case isTimeout(err) && !r.timedOut:
		r.timedOut = true
		return c.mayBeForgotten(r)
	case isPassing(err):
		r.rejections++
		return r.rejections <= maxRejections
	}
	return false
}

// repeatsStale counts a stale connection, and reports whether the next one may still be good.
func (c *conn) repeatsStale(s *setbacks) bool {
	s.stale++
	first := s.stale == 1
	if first {
		s.firstStale = time.Now()
	}
	pool := c.node.pool
	if pool == nil { // the failure closes c and the idle connections, so few older ones remain
		return first || c.opened.Before(s.firstStale)
	}
	if first {
		s.pooled = pool.suspects()
	}
	if s.stale <= s.pooled+1 { // each failure has removed one of them
		return true
	}
	pool.noteFailure()
	return false
}

// mayBeForgotten reports whether a timeout may be the fault of the connection and not of the server.
// The repeat adds no load to a server that hangs, because a new connection must get a reply first.
func (c *conn) mayBeForgotten(r *Request) bool {
	if pool := c.node.pool; pool != nil {
		return pool.flushSilent()
	}
	return c.opened.Before(r.added)
}

// borrowedPool gets past the stale connections in the application's pool. go-redis can neither
// close them nor supply a new one on request. It only removes a connection on which a command fails.
type borrowedPool struct {
	node  *Node
	limit int // of the client's connections; 0 if unknown

	foundFull    atomic.Bool // the latest batch had to wait for a connection
	serverSilent atomic.Bool // the latest flush had no reply outside the pool either

	mu     sync.Mutex
	failed time.Time // when a new connection last failed too

	flushing sync.Mutex
	flushed  time.Time // when flushSilent last ended
	healthy  bool      // its result
}

// suspects returns how many connections a request may use up. While the server itself is failing
// that is none, because they are of use to the application.
func (p *borrowedPool) suspects() int {
	p.mu.Lock()
	failing := time.Since(p.failed) < Timeout
	p.mu.Unlock()
	if failing {
		return 0
	}
	main, pipelines := p.stats()
	return int(main.TotalConns + pipelines.TotalConns)
}

func (p *borrowedPool) noteFailure() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.failed) >= Timeout { // so that the pool gets another chance during a long outage
		p.failed = time.Now()
	}
}

// stats describes the client's main pool and its pool for pipelines. A missing pool counts as empty.
func (p *borrowedPool) stats() (main, pipelines redis.PoolStats) {
	if stats := p.node.borrowed.PoolStats(); stats != nil {
		main = *stats
	}
	if main.PipelineStats != nil {
		pipelines = redis.PoolStats(*main.PipelineStats)
	}
	return main, pipelines
}

// flushSilent reports whether the server replies on a new connection. If it does, the pool's idle
// connections may all be silent, and trying them in turn would cost a timeout each. So flushSilent
// sends a PING on each of them at once, which keeps the silent ones out of the pool until they fail.
func (p *borrowedPool) flushSilent() bool {
	p.flushing.Lock()
	defer p.flushing.Unlock()
	if time.Since(p.flushed) > flushValidity {
		p.healthy = p.node.repliesAfresh()
		p.serverSilent.Store(!p.healthy)
		if p.healthy {
			p.pingIdle()
		}
		p.flushed = time.Now()
	}
	return p.healthy
}

// flushSoon runs flushSilent in the background.
func (p *borrowedPool) flushSoon() {
	p.node.gate.Go(func(context.Context) { p.flushSilent() })
}

// pingIdle returns when the pings have had time to take their connections.
func (p *borrowedPool) pingIdle() {
	gate, client := p.node.gate, p.node.borrowed
	start := func(count uint32, ping func(context.Context)) {
		for range count {
			gate.Go(func(ctx context.Context) {
				ctx, cancel := context.WithTimeout(ctx, Timeout)
				defer cancel()
				ping(ctx) // go-redis removes the connection if it fails
			})
		}
	}
	main, pipelines := p.stats()
	start(main.IdleConns, func(ctx context.Context) { client.Ping(ctx) })
	start(pipelines.IdleConns, func(ctx context.Context) {
		pipe := client.Pipeline()
		pipe.Ping(ctx)
		_, _ = pipe.Exec(ctx)
	})
	pace.Sleep(gate.Context(), stallTimeout)
}

// repliesAfresh reports whether the server replies promptly on a connection outside the pool.
func (n *Node) repliesAfresh() bool {
	if n.cfg.Redis.Dialer == nil { // the client is a wrapper that hides its settings
		return false
	}
	ctx, cancel := n.limit(context.Background(), pace.Silence)
	defer cancel()
	c, client, err := n.dial(ctx)
	if err != nil {
		return false
	}
	defer c.close()
	return client.Ping(ctx).Err() == nil
}
