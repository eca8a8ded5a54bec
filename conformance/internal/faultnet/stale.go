package faultnet

import (
	"io"
	"syscall"
)

// HangUp makes the servers close the existing connections, as they do after an idle timeout. The
// client reads the end of the stream after the replies that it has already been sent.
func (n *Network) HangUp() {
	n.report("the server closes its connections")
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		c.down = append(c.down, &packet{end: io.EOF})
		_ = c.real.Close()
		c.changed.Broadcast()
	}
}

// Forget makes the next write on each existing connection reset it, as a NAT does when it has
// forgotten them. Until then neither end notices. New connections work.
func (n *Network) Forget() {
	n.report("existing connections are forgotten")
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		c.forgotten = true
	}
}

// ResetNext makes the next request reset its connection instead of reaching the server.
func (n *Network) ResetNext() {
	n.report("the next request will be reset")
	n.change(func(f *faults) { f.resetNext = true })
}

// resetsOnWrite resets the connection if Forget or ResetNext applies to it, and reports whether it
// has.
func (c *conn) resetsOnWrite() bool {
	if !c.forgotten && !c.net.faults.resetNext {
		return false
	}
	c.net.faults.resetNext = false
	c.reset(syscall.ECONNRESET)
	return true
}
