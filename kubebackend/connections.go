package kubebackend

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"
	"time"
)

// A cluster's address leads to several API servers. One that drains or has lost its etcd still answers
// pings, so net/http would stay connected to it. This file moves a client to a new connection. It works
// on any transport, and interrupts none of the requests that the application may have on the same one.

const (
	// If every server fails, new connections only add handshakes. So after a burst, errors cause at
	// most one move in each interval.
	moveBurst    = 6
	moveInterval = 2 * time.Second
	// moveTimeout limits how long a move holds back other requests.
	moveTimeout = 500 * time.Millisecond
	// pingWait lets a server reply to a ping, because it logs an error for a canceled request.
	pingWait = 50 * time.Millisecond
)

// connections follows the connections that an HTTP client uses.
type connections struct {
	client *http.Client
	ping   string // a URL that costs the server nothing

	mu         sync.Mutex
	latest     net.Conn      // of the latest request; nil if the transport does not tell
	moved      chan struct{} // not nil during a move, and closed at its end
	budgetFull time.Time     // when a whole burst of moves is available again
}

// track returns a context for one request, and a function that returns its connection, or nil.
func (c *connections) track(ctx context.Context) (context.Context, func() net.Conn) {
	var used net.Conn
	trace := &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		c.mu.Lock()
		defer c.mu.Unlock()
		used, c.latest = info.Conn, info.Conn
	}}
	return httptrace.WithClientTrace(ctx, trace), func() net.Conn {
		c.mu.Lock()
		defer c.mu.Unlock()
		return used
	}
}

// awaitMove waits for a move to end. Otherwise each request would open a connection of its own.
func (c *connections) awaitMove(ctx context.Context) {
	c.mu.Lock()
	moved := c.moved
	c.mu.Unlock()
	if moved != nil {
		select {
		case <-moved:
		case <-ctx.Done():
		}
	}
}

// leaveFailed moves away from a connection that has returned an error, within the budget. It reports
// whether the next request will use another one.
func (c *connections) leaveFailed(ctx context.Context, conn net.Conn) bool {
	if conn == nil {
		return false
	}
	c.mu.Lock()
	alreadyLeft := c.moved != nil || isShared(conn) && conn != c.latest
	allowed := !alreadyLeft && c.drawMove()
	if allowed {
		c.moved = make(chan struct{})
	}
	c.mu.Unlock()
	if allowed {
		c.move(ctx, conn)
	}
	return allowed || alreadyLeft
}

// leaveSilent moves away from the latest connection. The limiter paces its calls.
func (c *connections) leaveSilent(ctx context.Context) {
	c.mu.Lock()
	conn, allowed := c.latest, c.moved == nil
	if allowed {
		c.moved = make(chan struct{})
	}
	c.mu.Unlock()
	if allowed {
		c.move(ctx, conn)
	}
}

// drawMove takes a token from the bucket. The caller holds c.mu.
func (c *connections) drawMove() bool {
	owed := max(0, time.Until(c.budgetFull)) + moveInterval
	if owed > moveBurst*moveInterval {
		return false
	}
	c.budgetFull = time.Now().Add(owed)
	return true
}

// move performs the move that its caller has announced in c.moved.
func (c *connections) move(ctx context.Context, from net.Conn) {
	ctx, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()
	var to net.Conn
	if !isShared(from) {
		c.closeIdle()
	} else if to = c.next(ctx); to == from { // the server may have closed it already
		c.retire(ctx)
		to = c.next(ctx)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.moved)
	c.latest, c.moved = to, nil
}

// isShared reports whether conn speaks HTTP/2, so that it carries all requests and is rarely idle.
func isShared(conn net.Conn) bool {
	secure, ok := conn.(interface{ ConnectionState() tls.ConnectionState })
	return ok && secure.ConnectionState().NegotiatedProtocol == "h2"
}

// next returns the connection that the next request will use, and opens it if necessary. It returns nil
// if that fails.
func (c *connections) next(ctx context.Context) net.Conn {
	ctx, used := c.track(ctx)
	c.sendPing(ctx, false)
	return used()
}

// retire sends a last request on the HTTP/2 connection. The transport then starts no more requests on it,
// and closes it when those in flight have ended.
func (c *connections) retire(ctx context.Context) { c.sendPing(ctx, true) }

// sendPing sends a request whose result does not matter.
func (c *connections) sendPing(ctx context.Context, last bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	trace := &httptrace.ClientTrace{WroteHeaders: func() { time.AfterFunc(pingWait, cancel) }}
	req, err := http.NewRequestWithContext(httptrace.WithClientTrace(ctx, trace), http.MethodGet, c.ping, nil)
	if err != nil {
		return
	}
	req.Header.Set("User-Agent", manager)
	req.Close = last
	if resp, err := c.client.Do(req); err == nil {
		_, _ = readBody(resp)
	}
}

// closeIdle is like http.Client.CloseIdleConnections, but also looks inside client-go's wrappers.
func (c *connections) closeIdle() {
	for transport := cmp.Or(c.client.Transport, http.DefaultTransport); ; {
		switch t := transport.(type) {
		case interface{ CloseIdleConnections() }:
			t.CloseIdleConnections()
			return
		case interface{ WrappedRoundTripper() http.RoundTripper }:
			transport = t.WrappedRoundTripper()
		default:
			return
		}
	}
}
