package routine

import (
	"bytes"
	"cmp"
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

// A fault is what happens to the traffic on a connection.
type fault int

const (
	noFault       fault = iota
	resetRequest        // the next request resets the connection, and does not reach the server
	resetReply          // the next reply resets the connection, and does not reach the client
	rejectRequest       // the next request gets deployment.reject's reply, and does not reach the server
	dropAll             // nothing arrives in either direction
)

const (
	anyAddress = "*"
	nowhere    = "nowhere" // a route that refuses connections
	// latency makes concurrent calls overlap, so that pools open several connections.
	latency = time.Millisecond
	// statementTag starts every statement of sqlbackend.
	statementTag = "/* locker "
)

// network carries one client's connections. Unlike conformance.Network, it tells the servers apart,
// and in real time gives the client real sockets, which drivers probe before they reuse them.
type network struct {
	reject  func(request []byte) (reply []byte)
	wiring  wiring
	pairing sync.Mutex // held while the wiring makes a pair, and until its pumps run
	pumps   sync.WaitGroup

	mu     sync.Mutex
	links  map[*link]fault
	routes map[string]string // where an address leads, if not to itself
	frozen string            // the address at which new connections get dropAll
	next   fault             // of the next request on any connection
	resume time.Time         // requests are held back until then
	lag    time.Duration     // of every reply
	jitter time.Duration     // the most that is added to lag at random

	quickLogins bool // a link has no lag before its first statementTag
}

// link joins a connection from the client to one to the server.
type link struct {
	addr           string // as the client knows it
	client, server net.Conn
	sentStatement  atomic.Bool // a request has had statementTag
}

func newNetwork(t *testing.T, d *deployment) *network {
	t.Helper()
	n := &network{reject: d.reject, wiring: new(pipes), links: make(map[*link]fault), routes: make(map[string]string)}
	if !d.fakeTime {
		listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		servertest.Must(t, err)
		n.wiring = sockets{listener}
	}
	if d.behindEndpoint != "" {
		n.route(d.endpoint, d.behindEndpoint)
	}
	t.Cleanup(func() {
		n.pairing.Lock()
		n.wiring.close()
		n.pairing.Unlock() // before the wait, because a dial that waits for a mutex stops a fake clock
		n.hangUp(anyAddress)
		n.pumps.Wait()
	})
	return n
}

func (n *network) dial(ctx context.Context, _, addr string) (net.Conn, error) {
	n.mu.Lock()
	target := cmp.Or(n.routes[anyAddress], n.routes[addr], addr)
	n.mu.Unlock()
	refused := &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	if target == nowhere {
		return nil, refused
	}
	server, err := n.wiring.dialServer(ctx, target)
	if err != nil {
		return nil, err
	}
	n.pairing.Lock()
	defer n.pairing.Unlock()
	near, far, err := n.wiring.pair(ctx, server.RemoteAddr())
	if err != nil {
		_ = server.Close()
		return nil, refused // the scene has ended
	}
	l := &link{addr: addr, client: far, server: server}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.routes[anyAddress] == nowhere { // refuseAll was called during this dial
		l.close()
	}
	if n.links[l] = noFault; addr == n.frozen || n.frozen == anyAddress {
		n.links[l] = dropAll
	}
	n.pumps.Go(func() { n.pumpRequests(l) })
	n.pumps.Go(func() { n.pumpReplies(l) })
	return near, nil
}

// A wiring makes the two connections of a link.
type wiring interface {
	dialServer(ctx context.Context, addr string) (net.Conn, error)
	// pair returns the two ends of the client's connection. It fails after close.
	pair(ctx context.Context, server net.Addr) (near, far net.Conn, err error)
	close()
}

// sockets is the wiring in real time.
type sockets struct{ listener *net.TCPListener }

func (sockets) dialServer(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

func (s sockets) pair(ctx context.Context, server net.Addr) (near, far net.Conn, err error) {
	// This fails once the listener is closed, and its port may then be another's.
	if err := s.listener.SetDeadline(time.Time{}); err != nil {
		return nil, nil, err
	}
	near, err = new(net.Dialer).DialContext(context.WithoutCancel(ctx), "tcp", s.listener.Addr().String())
	if err != nil {
		return nil, nil, err
	}
	far, err = s.listener.Accept()
	return socket{near.(*net.TCPConn), server}, far, err
}

func (s sockets) close() { _ = s.listener.Close() }

// socket is the client's end of a link. It names the server, to which pgx sends cancel requests.
type socket struct {
	*net.TCPConn
	server net.Addr
}

func (s socket) RemoteAddr() net.Addr { return s.server }

// pumpRequests passes on what the client sends, until either end is closed.
func (n *network) pumpRequests(l *link) {
	defer n.end(l)
	buffer := make([]byte, 16<<10)
	for {
		size, err := l.client.Read(buffer)
		if err != nil {
			return
		}
		if bytes.Contains(buffer[:size], []byte(statementTag)) {
			l.sentStatement.Store(true)
		}
		n.request(l, buffer[:size])
	}
}

// pumpReplies does the same for the server.
func (n *network) pumpReplies(l *link) {
	defer n.end(l)
	lag := func() time.Duration { return n.lagOf(l) }
	servertest.Lag(l.server, lag, func(data []byte) { n.reply(l, data) })
}

// end closes a link of which one end has closed.
func (n *network) end(l *link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.links[l] == dropAll {
		return // the other end does not hear of it
	}
	l.close()
	delete(n.links, l)
}

// request ignores write errors, as does reply, because a pump notices the closed connection.
func (n *network) request(l *link, data []byte) {
	n.mu.Lock()
	paused := time.Until(n.resume)
	n.mu.Unlock()
	time.Sleep(max(latency, paused))
	switch n.faultOfRequest(l) {
	case noFault, resetReply:
		_, _ = l.server.Write(data)
	case resetRequest:
		l.reset()
	case rejectRequest:
		_, _ = l.client.Write(n.reject(data))
	case dropAll:
	}
}

func (n *network) faultOfRequest(l *link) fault {
	n.mu.Lock()
	defer n.mu.Unlock()
	f := cmp.Or(n.links[l], n.next)
	n.next = noFault
	if f == resetReply {
		n.links[l] = resetReply
	}
	return f
}

func (n *network) reply(l *link, data []byte) {
	n.mu.Lock()
	f := n.links[l]
	n.mu.Unlock()
	switch f {
	case resetReply:
		l.reset()
	case dropAll:
	default:
		_, _ = l.client.Write(data)
	}
}

func (l *link) close() {
	_ = l.client.Close()
	_ = l.server.Close()
}

func (l *link) reset() {
	if client, ok := l.client.(*net.TCPConn); ok {
		_ = client.SetLinger(0)
	}
	l.close()
}

// each calls f, under n.mu, for the open connections to addr.
func (n *network) each(addr string, f func(*link)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for l := range n.links {
		if addr == anyAddress || addr == l.addr {
			f(l)
		}
	}
}

// hangUp closes the open connections to addr.
func (n *network) hangUp(addr string) { n.each(addr, (*link).close) }

// afflict gives the open connections to addr a fault.
func (n *network) afflict(addr string, f fault) { n.each(addr, func(l *link) { n.links[l] = f }) }

// afflictNext gives the next request a fault.
func (n *network) afflictNext(f fault) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.next = f
}

// pause holds back all requests for d. They then arrive, even if their senders have given up.
func (n *network) pause(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.resume = time.Now().Add(d)
}

// slow holds back every reply for d.
func (n *network) slow(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lag = d
}

// unsteady holds back each reply for a random time of up to d.
func (n *network) unsteady(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.jitter = d
}

// speedUpLogins exempts logins from slow. It works only for a table, and without TLS.
func (n *network) speedUpLogins() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.quickLogins = true
}

func (n *network) lagOf(l *link) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.quickLogins && !l.sentStatement.Load() {
		return 0
	}
	return n.lag + rand.N(n.jitter+1)
}

// freeze makes addr accept connections and ignore all traffic.
func (n *network) freeze(addr string) {
	n.mu.Lock()
	n.frozen = addr
	n.mu.Unlock()
	n.afflict(addr, dropAll)
}

// route makes new connections to addr lead to target. Open ones stay where they are.
func (n *network) route(addr, target string) (undo func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	before := n.routes[addr]
	n.routes[addr] = target
	return func() { n.route(addr, before) }
}

// refuseAll closes all connections, and refuses new ones.
func (n *network) refuseAll() (undo func()) {
	undo = n.route(anyAddress, nowhere)
	n.hangUp(anyAddress)
	return undo
}

// heal ends a freeze or a refusal of all addresses.
func (n *network) heal() {
	n.mu.Lock()
	n.frozen = ""
	delete(n.routes, anyAddress)
	n.mu.Unlock()
	n.hangUp(anyAddress)
}
