package conformance

import (
	"context"
	"net"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

// Network carries one client's traffic to its servers and injects faults into it. Make connections
// with DialContext or Dial, or use Wrap for a backend that has none. A fault applies to current and
// future connections until Heal. A Network is safe for concurrent use.
//
// As with TCP, a temporary fault loses no data. Blocked requests are delivered after Heal, even if
// the sender has given up and closed the connection.
type Network faultnet.Network

// Stats counts the traffic on a Network. Each write by the client is a request, and each read from
// the server is a reply. A call to a wrapped Locker is one of each, the size of its key and ID.
type Stats struct {
	BytesUp, BytesDown int64 // sent and received by the client
	Requests, Replies  int64
	Dials              int // connections made
	Open               int // connections that the client has not closed
}

// NewNetwork returns a Network with no faults. The caller must close it.
func NewNetwork() *Network { return (*Network)(faultnet.NewNetwork()) }

func (n *Network) impl() *faultnet.Network { return (*faultnet.Network)(n) }

// DialContext connects to a server, like [net.Dialer.DialContext].
func (n *Network) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	return n.impl().DialContext(ctx, network, addr)
}

// Dial connects to a TCP server. It has the signature that gRPC expects of a dialer.
func (n *Network) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return n.impl().Dial(ctx, addr)
}

// Wrap puts the Network in front of a backend that has no connections. Each Acquire, Extend and
// Release becomes one request and one reply. If a call's context ends while its request is blocked,
// the call returns and the request is delivered later, as a single attempt. A partitioned waiter
// keeps waiting at the server, unless the backend polls: it is not Fair and has a Fallback. Such a
// waiter cannot acquire until Heal. Inspect, List and Break bypass all faults.
func (n *Network) Wrap(l locker.Locker) locker.Locker { return n.impl().Wrap(l) }

// LabelBy labels connections so that Cut can select them. The function is called with each write on
// a connection until it returns a label, and must not call the Network. The suite uses the label
// "notify" for connections that carry only notifications.
func (n *Network) LabelBy(label func(written []byte) string) { n.impl().LabelBy(label) }

// Gate lets a backend without connections lose notifications. The returned function reports whether
// a packet with the label would be delivered now.
func (n *Network) Gate(label string) (passes func() bool) { return n.impl().Gate(label) }

// Has reports whether a Gate or an open connection has the label.
func (n *Network) Has(label string) bool { return n.impl().Has(label) }

// Cut partitions the client: nothing is delivered in either direction, and dials block. The server
// does not see the client close a connection. If labels are given, only those connections are cut.
func (n *Network) Cut(labels ...string) { n.impl().Cut(labels...) }

// Hang makes the servers appear frozen: they accept connections and data but do nothing.
func (n *Network) Hang() { n.impl().Hang() }

// Delay sets the latency of each packet to the server (up) and from it (down).
func (n *Network) Delay(up, down time.Duration) { n.impl().Delay(up, down) }

// Hold blocks requests from now on. Replies are still delivered.
func (n *Network) Hold() { n.impl().Hold() }

// Land delivers the requests that Hold has blocked so far, even if their senders have given up.
// Later requests are still held. Land waits for a reply on each connection involved. Some packets
// get no reply, so after the first reply it waits only briefly for the others.
func (n *Network) Land(ctx context.Context) error { return n.impl().Land(ctx) }

// Reset resets every connection at both ends, even during a Cut. New connections can be made.
func (n *Network) Reset() { n.impl().Reset() }

// SwallowReply drops the reply to the next request, resets the connections, and then closes the
// returned channel.
//
// The first packet from the server may be only an acknowledgment, so replies are dropped for a
// short time before the reset to let the server act. If an earlier request is outstanding on the
// same connection, its reply may be the one dropped, and the new request may not arrive.
func (n *Network) SwallowReply() (swallowed <-chan struct{}) { return n.impl().SwallowReply() }

// Heal removes all faults and delivers the blocked packets.
func (n *Network) Heal() { n.impl().Heal() }

// Stats returns the traffic counts so far.
func (n *Network) Stats() Stats { return Stats(n.impl().Stats()) }

// Naming starts counting the requests that contain text, such as a key. It examines each write
// separately and cannot see text that is encrypted or hashed.
func (n *Network) Naming(text string) (requests func() int64) { return n.impl().Naming(text) }

// Close ends all connections and calls, and waits for the Network's goroutines.
func (n *Network) Close() error { return n.impl().Close() }
