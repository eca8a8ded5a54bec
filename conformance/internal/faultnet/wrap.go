package faultnet

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/locker/locker"
)

// Wrap puts the Network in front of a backend that has no connections. Each Acquire, Extend,
// ExtendBatch and Release becomes one request and one reply. See conformance.Network.Wrap.
func (n *Network) Wrap(l locker.Locker) locker.Locker { return &wrapped{Locker: l, net: n} }

type wrapped struct {
	locker.Locker
	net    *Network
	closed bool // Close was called during a fault; guarded by net.mu
}

// Unwrap returns the backend. Inspect, List and Break reach it this way and bypass all faults.
func (w *wrapped) Unwrap() locker.Locker { return w.Locker }

func (w *wrapped) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if lost := req.Lost; lost != nil {
		req.Lost = func(r locker.Reason) { w.net.notify(func() { lost(r) }) }
	}
	return w.call(ctx, "acquire", req.Key, req.ID, func(ctx context.Context, late bool) (locker.Lease, error) {
		req.NoWait = req.NoWait || late
		if caps := w.Capabilities(); !req.NoWait && !caps.Fair && caps.Fallback > 0 {
			return w.poll(ctx, req)
		}
		return w.Locker.Acquire(ctx, req)
	})
}

// poll is a waiting Acquire on a backend that has no queue. Its waiter runs in the client, so it
// cannot take the key during a partition. poll interrupts it then, and repeats the request afterwards.
func (w *wrapped) poll(ctx context.Context, req locker.Request) (locker.Lease, error) {
	n := w.net
	defer context.AfterFunc(ctx, n.waker(n.changed))()
	for {
		attempt, interrupt := context.WithCancelCause(ctx)
		n.mu.Lock()
		for n.down() && ctx.Err() == nil {
			n.wait(n.changed)
		}
		n.pollers[&interrupt] = true
		n.mu.Unlock()

		lease, err := w.Locker.Acquire(attempt, req)

		n.mu.Lock()
		delete(n.pollers, &interrupt)
		n.mu.Unlock()
		interrupt(nil)
		if err == nil || !errors.Is(context.Cause(attempt), errPartitioned) {
			return lease, err
		}
		if ctx.Err() != nil {
			return lease, &locker.Error{Op: "acquire", Key: req.Key, Backend: w.Capabilities().Backend, Err: ctx.Err()}
		}
	}
}

var errPartitioned = errors.New("the network is down")

// down reports whether nothing can reach the servers.
func (n *Network) down() bool { return n.faults.cut || n.faults.hung }

func (w *wrapped) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	return w.call(ctx, "extend", lease.Key, lease.ID, func(ctx context.Context, _ bool) (locker.Lease, error) {
		return w.Locker.Extend(ctx, lease)
	})
}

func (w *wrapped) Release(ctx context.Context, lease locker.Lease) error {
	_, err := w.call(ctx, "release", lease.Key, lease.ID, func(ctx context.Context, _ bool) (locker.Lease, error) {
		return locker.Lease{}, w.Locker.Release(ctx, lease)
	})
	return err
}

// Close closes the backend. During a fault it only ends the calls on the client's side, and the
// Network's Close closes the backend later.
func (w *wrapped) Close() error {
	n := w.net
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case w.closed:
		return nil
	case n.passes(&flight{up: true}) && n.passes(&flight{}):
		n.mu.Unlock()
		defer n.mu.Lock()
		return w.Locker.Close()
	}
	w.closed = true
	n.late = append(n.late, w.Locker.Close)
	n.wakeAll()
	return nil
}

// call is one request of a wrapped Locker and its reply.
type call struct {
	net  *Network
	ctx  *crossed
	sent time.Time
	act  func(ctx context.Context, late bool) (locker.Lease, error)

	// net.mu guards the fields below.
	changed   *sync.Cond // what the caller and serve wait for
	flight    flight
	arrived   bool  // at the server
	done      bool  // the reply has come back
	abandoned bool  // its caller has given up
	landing   bool  // Land has released it, and the backend has not returned
	broken    error // set by a reset

	lease locker.Lease
	err   error
}

// call sends a request and waits for the reply, or until ctx is done.
func (w *wrapped) call(
	ctx context.Context, op, key, id string, act func(context.Context, bool) (locker.Lease, error),
) (locker.Lease, error) {
	if ctx.Err() != nil {
		return act(ctx, false) // the backend must refuse this call by itself
	}
	n := w.net
	n.mu.Lock()
	defer n.mu.Unlock()
	fail := func(err error) (locker.Lease, error) {
		return locker.Lease{}, &locker.Error{Op: op, Key: key, Backend: w.Capabilities().Backend, Err: err}
	}
	if n.closed || w.closed {
		return fail(locker.ErrClosed)
	}
	n.countRequest([]byte(key), []byte(id))
	c := n.newCall(ctx, true)
	c.act, c.sent = act, time.Now()
	defer context.AfterFunc(ctx, n.waker(c.changed))()
	n.started.Go(c.serve)
	for {
		switch {
		case c.done:
			return c.lease, c.err
		case c.broken != nil:
			return fail(&net.OpError{Op: "read", Err: c.broken}) // as a real connection reports it
		case w.closed:
			c.abandoned = true
			return fail(locker.ErrClosed)
		case ctx.Err() != nil:
			if n.idle() {
				c.ctx.end(ctx.Err()) // wait for the backend's own result
				break
			}
			if c.arrived && n.passes(&flight{up: true}) {
				c.ctx.end(ctx.Err())
			}
			c.abandoned = true
			return fail(ctx.Err())
		}
		n.wait(c.changed)
	}
}

// newCall starts a call, with a flight to the server or from it.
func (n *Network) newCall(ctx context.Context, up bool) *call {
	c := &call{net: n, ctx: newCrossed(ctx), changed: sync.NewCond(&n.mu)}
	c.flight = n.takeOff("", up, c.changed)
	n.calls[c] = true
	return c
}

// land releases the request if it is held.
func (c *call) land() {
	if !c.arrived {
		c.flight.landed, c.landing = true, true
		c.changed.Broadcast()
	}
}

// idle reports whether there is no fault or delay.
func (n *Network) idle() bool {
	return n.faults.up == 0 && n.faults.down == 0 && n.passes(&flight{up: true}) && n.passes(&flight{})
}

// serve carries the request to the backend and the reply back.
func (c *call) serve() {
	n := c.net
	n.mu.Lock()
	defer n.mu.Unlock()
	defer func() {
		delete(n.calls, c)
		c.changed.Broadcast()
	}()
	if !c.arrives() {
		return
	}
	c.arrived = true
	way := time.Since(c.sent)
	late, swallow := c.abandoned, n.swallow

	n.mu.Unlock()
	lease, err := c.act(c.ctx, late)
	n.mu.Lock()

	if err == nil {
		// The backend read Start when the request arrived. A real client would have read it before
		// sending.
		lease.Start = lease.Start.Add(-way)
	}
	c.landing = false
	n.stats.Replies++
	if n.swallows(swallow) {
		n.swallowed(swallow) // at once: a call has one reply
		return
	}
	c.changed.Broadcast() // for Land
	c.flight = n.takeOff("", false, c.changed)
	if !c.arrives() {
		return
	}
	n.stats.BytesDown += int64(len(lease.Key) + len(lease.ID))
	c.lease, c.err, c.done = lease, err, true
}

// arrives waits for the flight to end. It returns false after a reset.
func (c *call) arrives() bool {
	for {
		switch {
		case c.broken != nil:
			return false
		case c.net.arrives(&c.flight):
			return true
		}
		c.net.wait(c.changed)
	}
}

// reset ends the call at both ends.
func (c *call) reset(why error) {
	if c.broken == nil && !c.done {
		c.broken = why
		c.landing = false
		c.ctx.end(context.Canceled)
		c.changed.Broadcast()
	}
}

// notify carries a message from the server to the client, unless a reset comes first. It does not
// block.
func (n *Network) notify(deliver func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed {
		return
	}
	c := n.newCall(context.Background(), false)
	c.arrived = true
	n.started.Go(func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		arrived := c.arrives()
		delete(n.calls, c)
		if arrived {
			n.mu.Unlock()
			deliver()
			n.mu.Lock()
		}
	})
}

// crossed is a caller's context as the server sees it. It is done once the cancellation has crossed
// the network.
type crossed struct {
	context.Context // the caller's values

	once sync.Once
	done chan struct{}
	err  error
}

func newCrossed(ctx context.Context) *crossed {
	return &crossed{Context: context.WithoutCancel(ctx), done: make(chan struct{})}
}

func (c *crossed) end(err error) {
	c.once.Do(func() {
		c.err = err
		close(c.done)
	})
}

// Done is closed when the cancellation has reached the server.
func (c *crossed) Done() <-chan struct{} { return c.done }

// Err returns the caller's error once it has reached the server.
func (c *crossed) Err() error {
	select {
	case <-c.done:
		return c.err
	default:
		return nil
	}
}
