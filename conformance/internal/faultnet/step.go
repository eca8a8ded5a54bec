package faultnet

import (
	"context"
	"sync"
)

// AwaitRequest waits until Hold has blocked a request. It returns ctx's error if ctx ends first.
func (n *Network) AwaitRequest(ctx context.Context) error {
	defer context.AfterFunc(ctx, n.waker(n.changed))()
	n.mu.Lock()
	defer n.mu.Unlock()
	for ctx.Err() == nil {
		if f, _ := n.oldestHeld(); f != nil {
			return nil
		}
		n.wait(n.changed)
	}
	return ctx.Err()
}

// Step lets the oldest request that Hold has blocked through, if there is one. It does not wait
// for a reply: a request is one write by the client, which may be only part of a message.
func (n *Network) Step() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if f, changed := n.oldestHeld(); f != nil {
		f.stepped = true
		changed.Broadcast()
	}
}

// Overtake ends Hold for later requests. Those that it has blocked stay blocked until Heal, and so
// does anything behind them on their connections.
func (n *Network) Overtake() {
	n.report("later requests overtake the held ones")
	n.change(func(f *faults) { f.overtaking, f.lastHeld = true, n.stats.Requests })
}

// Strand resets the client's end of each connection that has a request on its way. The request can still
// reach the server, as it can from a proxy. Strand does not affect a wrapped Locker.
func (n *Network) Strand() {
	n.report("connections with a held request are reset at the client")
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		if len(c.up) > 0 {
			c.stranded = true
			c.changed.Broadcast()
		}
	}
}

// HoldReplies blocks everything that the servers send. Heal delivers it, and Reset drops it.
func (n *Network) HoldReplies() {
	n.report("replies held back")
	n.change(func(f *faults) { f.repliesHeld = true })
}

// holds reports whether Hold or HoldReplies blocks f.
func (n *Network) holds(f *flight) bool {
	if f.up {
		overtakes := n.faults.overtaking && f.seq > n.faults.lastHeld
		return n.faults.held && !f.landed && !f.stepped && !overtakes
	}
	return n.faults.repliesHeld
}

// oldestHeld returns the oldest blocked request, or nil, and the condition that its carrier awaits.
func (n *Network) oldestHeld() (oldest *flight, changed *sync.Cond) {
	consider := func(f *flight, cond *sync.Cond) {
		if n.holds(f) && (oldest == nil || f.seq < oldest.seq) {
			oldest, changed = f, cond
		}
	}
	for c := range n.conns {
		for _, p := range c.up {
			if p.end == nil {
				consider(&p.flight, c.changed)
			}
		}
	}
	for c := range n.calls {
		if !c.arrived && c.broken == nil {
			consider(&c.flight, c.changed)
		}
	}
	return oldest, changed
}
