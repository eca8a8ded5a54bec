package faultnet

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// conn is the client's end of a connection. Two goroutines, the pumps, copy data between it and the
// real connection. They outlive Close, because written data may still be in flight.
type conn struct {
	net  *Network
	real net.Conn

	// net.mu guards the fields below.
	changed    *sync.Cond // what the connection's pumps, reads and writes wait for
	label      string
	up, down   []*packet
	queued     int   // bytes in up
	closed     bool  // by the client
	broken     error // set by a reset; ends both directions
	refused    bool  // a write to the server has failed
	pumps      int   // still running
	landing    int   // packets that Land has released and the server has yet to receive
	unanswered bool  // the server has received them and not replied
	silent     bool  // the server has closed the connection
	replied    bool  // the server has sent something since Land
	silenced   bool  // by Silence or SilenceServer, until Heal
	stranded   bool  // by Strand
	forgotten  bool  // by Forget
	swallow    chan struct{}

	readBy, writeBy       time.Time
	readTimer, writeTimer *time.Timer
}

// packet is the data of one write or read, or the end of the stream.
type packet struct {
	flight  flight
	data    []byte
	end     error         // instead of data
	swallow chan struct{} // Network.swallow when it was sent
}

// window is how much a client can write while nothing is delivered, like a kernel's send buffer.
const window = 4 << 20

// Connect routes an established connection through the Network.
func (n *Network) Connect(real net.Conn) (net.Conn, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed {
		_ = real.Close()
		return nil, &net.OpError{Op: "dial", Net: real.RemoteAddr().Network(), Addr: real.RemoteAddr(), Err: net.ErrClosed}
	}
	c := &conn{net: n, real: real, changed: sync.NewCond(&n.mu), pumps: 2}
	server := real.RemoteAddr().String()
	c.silenced = n.faults.silentServers[server]
	n.conns[c] = true
	n.stats.Dials++
	n.servers[server] = true
	n.started.Go(c.pumpUp)
	n.started.Go(c.pumpDown)
	return c, nil
}

// Read waits for data from the server.
func (c *conn) Read(b []byte) (int, error) {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	for {
		if err := c.usable("read", c.readBy); err != nil || len(b) == 0 {
			return 0, err
		}
		if len(c.down) > 0 && !c.silenced && c.net.arrives(&c.down[0].flight) {
			p := c.down[0]
			if p.end != nil {
				return 0, p.end
			}
			read := copy(b, p.data)
			c.net.stats.BytesDown += int64(read)
			if p.data = p.data[read:]; len(p.data) == 0 {
				c.down = c.down[1:]
			}
			return read, nil
		}
		c.net.wait(c.changed)
	}
}

// Write queues b. Like a socket, it does not wait for delivery.
func (c *conn) Write(b []byte) (int, error) {
	n := c.net
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		if err := c.usable("write", c.writeBy); err != nil {
			return 0, err
		}
		if c.refused {
			return 0, c.opError("write", syscall.EPIPE)
		}
		if c.queued < window {
			break
		}
		n.wait(c.changed)
	}
	if c.label == "" && n.labelBy != nil {
		c.label = n.labelBy(b)
	}
	n.countRequest(b)
	if c.resetsOnWrite() {
		return len(b), nil // as on a socket, the next read or write fails
	}
	c.queued += len(b)
	c.up = append(c.up, &packet{
		flight: n.takeOff(c.label, true, c.changed), data: append([]byte(nil), b...), swallow: n.swallow,
	})
	c.changed.Broadcast()
	return len(b), nil
}

// Close closes the client's end. The server receives the queued data first, and then the close.
func (c *conn) Close() error {
	n := c.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if c.closed {
		return c.opError("close", net.ErrClosed)
	}
	c.closed = true
	c.down = nil
	for _, timer := range []*time.Timer{c.readTimer, c.writeTimer} {
		if timer != nil {
			timer.Stop()
		}
	}
	closing := n.takeOff(c.label, true, c.changed)
	if c.stranded {
		closing.seq = 0 // it stays held despite Overtake, so that Land can wait for the request's reply
	}
	c.up = append(c.up, &packet{flight: closing, end: io.EOF})
	c.changed.Broadcast()
	return nil
}

// usable returns the error, if any, with which a read or write must fail.
func (c *conn) usable(op string, by time.Time) error {
	switch {
	case c.closed:
		return c.opError(op, net.ErrClosed)
	case c.broken != nil:
		return c.opError(op, c.broken)
	case c.stranded:
		return c.opError(op, syscall.ECONNRESET)
	case !by.IsZero() && !by.After(time.Now()):
		return c.opError(op, os.ErrDeadlineExceeded)
	}
	return nil
}

func (c *conn) opError(op string, err error) error {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		err = os.NewSyscallError(op, errno)
	}
	return &net.OpError{Op: op, Net: c.RemoteAddr().Network(), Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}

// ReadsOnAfterDeadline tells drivers that look for this method that, as on a socket, a read can be
// repeated after its deadline has passed.
func (c *conn) ReadsOnAfterDeadline() {}

// LocalAddr returns the address of the real connection.
func (c *conn) LocalAddr() net.Addr { return c.real.LocalAddr() }

// RemoteAddr returns the address of the real connection.
func (c *conn) RemoteAddr() net.Addr { return c.real.RemoteAddr() }

// SetDeadline sets both deadlines.
func (c *conn) SetDeadline(t time.Time) error {
	if err := c.SetReadDeadline(t); err != nil {
		return err
	}
	return c.SetWriteDeadline(t)
}

// SetReadDeadline sets the deadline for pending and future reads.
func (c *conn) SetReadDeadline(t time.Time) error { return c.setDeadline(&c.readBy, &c.readTimer, t) }

// SetWriteDeadline sets the deadline for pending and future writes.
func (c *conn) SetWriteDeadline(t time.Time) error {
	return c.setDeadline(&c.writeBy, &c.writeTimer, t)
}

func (c *conn) setDeadline(by *time.Time, timer **time.Timer, t time.Time) error {
	n := c.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if c.closed {
		return c.opError("set", net.ErrClosed)
	}
	if *by = t; !t.IsZero() {
		left := time.Until(t)
		*by = time.Now().Add(left) // monotonic, and read first, so that the timer cannot fire before it
		if *timer == nil {
			*timer = time.AfterFunc(left, n.waker(c.changed))
		} else {
			(*timer).Reset(left)
		}
	}
	c.changed.Broadcast()
	return nil
}

// land releases the held packets, but not a close: many servers drop the requests of a client that
// has disconnected.
func (c *conn) land() {
	c.replied = false
	for _, p := range c.up {
		if p.end == nil && !p.flight.landed {
			p.flight.landed = true
			c.landing++
		}
	}
	c.changed.Broadcast()
}

// answered reports whether the server has received all landed packets and replied.
func (c *conn) answered() bool { return c.landing == 0 && !c.unanswered }

// reset ends the connection immediately, at both ends.
func (c *conn) reset(why error) {
	if c.broken != nil {
		return
	}
	c.broken = why
	c.up, c.down = nil, nil
	c.landing, c.unanswered = 0, false
	if tcp, ok := asTCP(c.real); ok {
		_ = tcp.SetLinger(0) // send RST; if this fails, FIN will do
	}
	_ = c.real.Close()
	c.changed.Broadcast()
}

// pumpUp carries packets to the server.
func (c *conn) pumpUp() {
	defer c.pumpEnds()
	for {
		p := c.nextUp()
		if p == nil {
			return
		}
		if p.end != nil {
			_ = c.real.Close()
			return
		}
		if _, err := c.real.Write(p.data); err != nil {
			c.refuse() // earlier replies can still be read
			return
		}
	}
}

// nextUp waits for the next packet that reaches the server. It returns nil after a reset.
func (c *conn) nextUp() *packet {
	n := c.net
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		if c.broken != nil {
			return nil
		}
		if len(c.up) > 0 && !c.silenced && n.arrives(&c.up[0].flight) {
			p := c.up[0]
			c.up = c.up[1:]
			c.queued -= len(p.data)
			c.swallow = p.swallow
			if p.flight.landed {
				c.landing--
				c.unanswered = !c.silent
			}
			c.changed.Broadcast()
			return p
		}
		n.wait(c.changed)
	}
}

// pumpDown carries packets from the server.
func (c *conn) pumpDown() {
	defer c.pumpEnds()
	buffer := make([]byte, 64<<10)
	for {
		size, err := c.real.Read(buffer)
		if size > 0 && !c.fromServer(&packet{data: append([]byte(nil), buffer[:size]...)}) {
			return
		}
		if err != nil {
			c.fromServer(&packet{end: err})
			return
		}
	}
}

// fromServer queues a packet for the client. It returns false after a reset.
func (c *conn) fromServer(p *packet) bool {
	n := c.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if c.broken != nil {
		return false
	}
	if c.landing == 0 || p.end != nil {
		c.landing, c.unanswered = 0, false
		c.silent = p.end != nil
	}
	if p.end == nil {
		n.stats.Replies++
		c.replied = true
		if swallow := c.swallow; n.swallows(swallow) {
			time.AfterFunc(muteFor, func() {
				n.mu.Lock()
				defer n.mu.Unlock()
				n.swallowed(swallow)
			})
		}
	}
	if !c.closed && n.deaf == nil {
		p.flight = n.takeOff(c.label, false, c.changed)
		c.down = append(c.down, p)
	}
	c.changed.Broadcast()
	return true
}

// refuse records that a write to the server has failed.
func (c *conn) refuse() {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	c.refused = true
	c.up = nil
	c.landing, c.unanswered = 0, false
	c.changed.Broadcast()
}

// pumpEnds removes the connection when its last pump ends.
func (c *conn) pumpEnds() {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	if c.pumps--; c.pumps == 0 {
		_ = c.real.Close()
		delete(c.net.conns, c)
	}
}
