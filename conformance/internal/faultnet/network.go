// Package faultnet injects network faults between a Locker and its servers.
package faultnet

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"
)

// Network carries one client's traffic and injects faults into it. conformance.Network documents
// its exported methods in full. It is safe for concurrent use.
//
// As with TCP, a temporary fault loses no data. Blocked requests are delivered after Heal, even if
// the sender has closed the connection. That is how requests arrive late on real networks.
type Network struct {
	mu      sync.Mutex // guards the fields below, and those of the connections and calls
	changed *sync.Cond // for dials, pollers and AwaitRequest; each connection and call has its own
	wakeUps int        // counted so that tests can detect needless ones
	faults  faults
	swallow chan struct{} // set while SwallowReply is armed; closed after the reset
	deaf    chan struct{} // that channel, from the first dropped reply until the reset
	closed  bool

	admit    Admit // nil without a limit; never changes
	observer func(event string)
	labelBy  func(written []byte) string
	gates    map[string]bool                   // the labels that have a Gate
	conns    map[*conn]bool                    // until both of their pumps have ended
	calls    map[*call]bool                    // of wrapped Lockers, until the backend has returned
	pollers  map[*context.CancelCauseFunc]bool // wrapped waiters that a partition interrupts
	late     []func() error                    // Close calls that were deferred to the Network's Close
	servers  map[string]bool                   // the addresses of all connections so far
	stats    Stats
	naming   []*naming
	started  sync.WaitGroup // pumps and calls
}

// faults are the current conditions of a Network.
type faults struct {
	cut, hung, held bool
	repliesHeld     bool
	resetNext       bool
	overtaking      bool  // held applies only to the requests up to lastHeld
	lastHeld        int64 // a flight's seq
	cutLabels       map[string]bool
	silentServers   map[string]bool // by address
	up, down        time.Duration
}

// Stats mirrors conformance.Stats.
type Stats struct {
	BytesUp, BytesDown int64 // sent and received by the client
	Requests, Replies  int64
	Dials              int // connections made
	Open               int // connections that the client has not closed
}

// naming counts the requests that contain a text.
type naming struct {
	text  []byte
	count int64
}

// flight is the trip of one packet in one direction.
type flight struct {
	label   string
	up      bool
	due     time.Time // the earliest arrival
	landed  bool      // Land lets it through
	stepped bool      // Step lets it through
	seq     int64     // orders the requests of all connections
}

// NewNetwork returns a Network with no faults. The caller must close it.
func NewNetwork() *Network {
	n := &Network{gates: make(map[string]bool), conns: make(map[*conn]bool), calls: make(map[*call]bool)}
	n.pollers = make(map[*context.CancelCauseFunc]bool)
	n.servers = make(map[string]bool)
	n.changed = sync.NewCond(&n.mu)
	return n
}

// DialContext connects to a server, like net.Dialer.DialContext.
func (n *Network) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	var dialer net.Dialer
	return n.DialWith(ctx, network, func() (net.Conn, error) { return dialer.DialContext(ctx, network, addr) })
}

// DialWith is like DialContext, but dial makes the connection, which need not be a socket.
func (n *Network) DialWith(ctx context.Context, network string, dial func() (net.Conn, error)) (net.Conn, error) {
	if err := n.reach(ctx); err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	real, err := n.dialAdmitted(dial)
	if err != nil {
		return nil, err
	}
	return n.Connect(real)
}

// Dial connects to a TCP server. It has the signature that gRPC expects.
func (n *Network) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return n.DialContext(ctx, "tcp", addr)
}

// reach waits for the round trip of a TCP handshake. A partition blocks it, but a hung server does
// not.
func (n *Network) reach(ctx context.Context) error {
	defer context.AfterFunc(ctx, n.waker(n.changed))()
	n.mu.Lock()
	defer n.mu.Unlock()
	due := n.after(n.faults.up+n.faults.down, n.changed)
	for {
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case n.closed:
			return net.ErrClosed
		case !n.faults.cut && !due.After(time.Now()):
			return nil
		}
		n.wait(n.changed)
	}
}

// LabelBy labels connections so that Cut can select them. The function is called with each write on
// a connection until it returns a label. It must not call the Network.
func (n *Network) LabelBy(label func(written []byte) string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.labelBy = label
}

// Gate returns a function that reports whether a packet with the label would be delivered now.
func (n *Network) Gate(label string) (passes func() bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.gates[label] = true
	return func() bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		return n.passes(&flight{label: label})
	}
}

// Has reports whether a Gate or an open connection has the label.
func (n *Network) Has(label string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		if c.label == label && !c.closed {
			return true
		}
	}
	return n.gates[label]
}

// Cut blocks all packets in both directions, including the close of a connection, and blocks dials.
// If labels are given, only those connections are cut.
func (n *Network) Cut(labels ...string) {
	n.report("network cut")
	n.change(func(f *faults) {
		f.cut = f.cut || len(labels) == 0
		for _, label := range labels {
			if f.cutLabels == nil {
				f.cutLabels = make(map[string]bool)
			}
			f.cutLabels[label] = true
		}
	})
}

// Hang makes the servers appear frozen: they accept connections and data but do nothing.
func (n *Network) Hang() {
	n.report("server hangs")
	n.change(func(f *faults) { f.hung = true })
}

// Silence stops all traffic on the existing connections, as a firewall does when it forgets them.
// New connections work.
func (n *Network) Silence() {
	n.report("existing connections go silent")
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		c.silenced = true
	}
}

// SilenceServer stops all traffic with one server, also on new connections. The argument counts the
// servers that the client has connected to, in the order of their addresses.
func (n *Network) SilenceServer(i int) {
	n.report("one server goes silent")
	n.mu.Lock()
	defer n.mu.Unlock()
	server := slices.Sorted(maps.Keys(n.servers))[i]
	n.faults.silentServers = map[string]bool{server: true}
	for c := range n.conns {
		if c.real.RemoteAddr().String() == server {
			c.silenced = true
		}
	}
}

// Servers returns the number of addresses that the client has connected to.
func (n *Network) Servers() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.servers)
}

// Delay sets the latency of each packet to the server (up) and from it (down).
func (n *Network) Delay(up, down time.Duration) {
	n.report("network delayed")
	n.change(func(f *faults) { f.up, f.down = up, down })
}

// Hold blocks requests from now on. Replies are still delivered.
func (n *Network) Hold() {
	n.report("requests held back")
	n.change(func(f *faults) { f.held = true })
}

// Land delivers the requests that Hold has blocked so far, and waits for a reply on each connection
// involved. A keepalive may get no reply, so once any reply has come it waits only muteFor for the
// rest.
func (n *Network) Land(ctx context.Context) error {
	n.report("held requests delivered")
	defer context.AfterFunc(ctx, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.wakeAll()
	})()
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		c.land()
	}
	for c := range n.calls {
		c.land()
	}
	landing := slices.DeleteFunc(slices.Collect(maps.Keys(n.conns)), func(c *conn) bool { return c.landing == 0 })
	for _, c := range landing {
		mute := n.after(muteFor, c.changed)
		for !c.answered() && ctx.Err() == nil {
			if !mute.After(time.Now()) {
				if c.landing == 0 && slices.ContainsFunc(landing, func(c *conn) bool { return c.replied || c.answered() }) {
					break
				}
				mute = n.after(muteFor, c.changed)
			}
			n.wait(c.changed)
		}
	}
	for _, c := range slices.Collect(maps.Keys(n.calls)) {
		for c.landing && ctx.Err() == nil {
			n.wait(c.changed)
		}
	}
	return ctx.Err()
}

// muteFor is how long to wait for a reply from a server that is known to be responsive.
const muteFor = 100 * time.Millisecond

// Reset resets every connection at both ends, even during a Cut. New connections can be made.
func (n *Network) Reset() {
	n.report("connections reset")
	n.mu.Lock()
	defer n.mu.Unlock()
	n.reset()
}

func (n *Network) reset() {
	for c := range n.conns {
		c.reset(syscall.ECONNRESET)
	}
	for c := range n.calls {
		c.reset(syscall.ECONNRESET)
	}
}

// SwallowReply drops the reply to the next request, resets the connections, and then closes the
// returned channel. The reset is needed because a TCP stream cannot have a gap.
//
// The first packet from the server may be only an acknowledgment, so all replies are dropped for
// muteFor before the reset. If an earlier request is outstanding on the same connection, its reply
// may be the one dropped, and the new request may not arrive.
func (n *Network) SwallowReply() (swallowed <-chan struct{}) {
	n.report("next reply will be dropped")
	n.mu.Lock()
	defer n.mu.Unlock()
	n.swallow = make(chan struct{})
	return n.swallow
}

// swallows reports whether a reply is the first to a request that was sent while swallow was armed.
// If so, the Network drops all replies from now on.
func (n *Network) swallows(swallow chan struct{}) bool {
	if swallow == nil || swallow != n.swallow {
		return false
	}
	n.swallow, n.deaf = nil, swallow
	return true
}

// swallowed completes a SwallowReply with the reset, unless that has happened already.
func (n *Network) swallowed(swallow chan struct{}) {
	if swallow == nil || swallow != n.deaf {
		return
	}
	n.deaf = nil
	n.reset()
	close(swallow)
}

// Heal removes all faults and delivers the blocked packets.
func (n *Network) Heal() {
	n.report(Healed)
	n.change(func(f *faults) { *f = faults{} })
	n.mu.Lock()
	defer n.mu.Unlock()
	n.swallow = nil
	n.swallowed(n.deaf)
	for c := range n.conns {
		c.silenced = false
		c.changed.Broadcast()
	}
	for c := range n.calls {
		if c.abandoned && c.arrived {
			c.ctx.end(context.Canceled)
		}
	}
}

// Stats returns the traffic counts so far.
func (n *Network) Stats() Stats {
	n.mu.Lock()
	defer n.mu.Unlock()
	stats := n.stats
	for c := range n.conns {
		if !c.closed {
			stats.Open++
		}
	}
	return stats
}

// Naming starts counting the requests that contain text. It examines each write separately.
func (n *Network) Naming(text string) (requests func() int64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	name := &naming{text: []byte(text)}
	n.naming = append(n.naming, name)
	return func() int64 {
		n.mu.Lock()
		defer n.mu.Unlock()
		return name.count
	}
}

// Close ends all connections and calls, and waits for the Network's goroutines.
func (n *Network) Close() error {
	n.mu.Lock()
	n.closed = true
	for c := range n.conns {
		c.reset(net.ErrClosed)
	}
	for c := range n.calls {
		c.reset(net.ErrClosed)
	}
	n.changed.Broadcast()
	late := n.late
	n.late = nil
	n.mu.Unlock()
	var errs []error
	for _, f := range late {
		errs = append(errs, f())
	}
	n.started.Wait()
	return errors.Join(errs...)
}

func (n *Network) change(set func(*faults)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	set(&n.faults)
	if n.down() {
		for interrupt := range n.pollers {
			(*interrupt)(errPartitioned)
		}
	}
	n.wakeAll()
}

// wakeAll wakes every waiting goroutine, after a change that affects the whole Network.
func (n *Network) wakeAll() {
	n.changed.Broadcast()
	for c := range n.conns {
		c.changed.Broadcast()
	}
	for c := range n.calls {
		c.changed.Broadcast()
	}
}

// waker returns a callback for a timer or a context that wakes the waiters of one condition.
func (n *Network) waker(changed *sync.Cond) func() {
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		changed.Broadcast()
	}
}

// wait waits for the next change.
func (n *Network) wait(changed *sync.Cond) {
	changed.Wait()
	n.wakeUps++
}

// after returns the time d from now, and wakes the condition's waiters then.
func (n *Network) after(d time.Duration, changed *sync.Cond) time.Time {
	due := time.Now().Add(d)
	if d > 0 {
		time.AfterFunc(d, n.waker(changed)) // due was read first, so the timer cannot fire before it
	}
	return due
}

// takeOff starts a flight with the current delay, and signals changed when it is due.
func (n *Network) takeOff(label string, up bool, changed *sync.Cond) flight {
	if up {
		return flight{label: label, up: true, seq: n.stats.Requests, due: n.after(n.faults.up, changed)}
	}
	return flight{label: label, due: n.after(n.faults.down, changed)}
}

// passes reports whether no fault blocks the flight.
func (n *Network) passes(f *flight) bool {
	return !n.faults.cut && !n.faults.hung && !n.faults.cutLabels[f.label] && !n.holds(f)
}

// arrives reports whether the flight is due and not blocked.
func (n *Network) arrives(f *flight) bool { return n.passes(f) && !f.due.After(time.Now()) }

// countRequest counts one request, which consists of the given parts.
func (n *Network) countRequest(parts ...[]byte) {
	n.stats.Requests++
	if n.faults.held {
		n.changed.Broadcast() // for AwaitRequest
	}
	for _, part := range parts {
		n.stats.BytesUp += int64(len(part))
	}
	for _, name := range n.naming {
		for _, part := range parts {
			if bytes.Contains(part, name.text) {
				name.count++
				break
			}
		}
	}
}
