// Package castest is a lock backend for testing the conformance suite. Each call reads a record
// and then swaps it, in separate network requests, and waiters poll. The backend is safe unless
// a [Bug] is planted in it.
package castest

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/rpc"
	"sync"
	"time"

	"github.com/locker/locker"
)

const (
	name         = "castest"
	pollInterval = 250 * time.Millisecond
)

// Backend is a client of a Store.
type Backend struct {
	addr string
	bug  Bug
	dial Dialer
	conn chan *rpc.Client // holds the connection, or nil; empty during a dial

	withdrawn sync.Map // set of the request IDs that were cleaned up

	open  context.Context // canceled with ErrClosed
	close context.CancelCauseFunc
}

// Dialer connects to a TCP address.
type Dialer func(ctx context.Context, addr string) (net.Conn, error)

// New returns a client of the Store at addr.
func New(addr string, bug Bug, dial Dialer) *Backend {
	b := &Backend{addr: addr, bug: bug, dial: dial, conn: make(chan *rpc.Client, 1)}
	b.conn <- nil
	b.open, b.close = context.WithCancelCause(context.Background())
	return b
}

// Capabilities implements [locker.Locker].
func (b *Backend) Capabilities() locker.Capabilities {
	return locker.Capabilities{
		Backend: name, MinTTL: locker.MinTTL, Expiry: pollInterval, Fallback: pollInterval, Labels: true,
	}
}

// Close implements [locker.Locker].
func (b *Backend) Close() error {
	b.close(locker.ErrClosed)
	if conn := <-b.conn; conn != nil {
		_ = conn.Close() // it may be broken already
	}
	b.conn <- nil
	return nil
}

// get reads a key. It also returns a local time that is no later than the reply's Now.
func (b *Backend) get(ctx context.Context, key string) (Reply, time.Time, error) {
	start := time.Now()
	read, err := b.send(ctx, Request{Key: key})
	return read, start, err
}

// swap writes read.Record if the key still has read.Version, or if force is set.
func (b *Backend) swap(ctx context.Context, key string, read Reply, force bool) (Reply, error) {
	req := Request{Key: key, Put: &read.Record, Version: read.Version, Force: force}
	r, err := b.send(ctx, req)
	if err != nil && b.bug == BlindResend {
		req.Force = true
		r, err = b.send(ctx, req)
	}
	return r, err
}

func (b *Backend) send(ctx context.Context, req Request) (Reply, error) {
	var broken *rpc.Client
	for {
		conn, err := b.connect(ctx, broken)
		if err != nil {
			return Reply{}, cmp.Or(b.interrupted(ctx), err)
		}
		var r Reply
		select {
		case <-ctx.Done():
			return Reply{}, ctx.Err()
		case call := <-conn.Go("Store.Apply", req, &r, nil).Done:
			if call.Error == nil {
				return r, nil
			}
			if !errors.Is(call.Error, rpc.ErrShutdown) {
				return Reply{}, cmp.Or(b.interrupted(ctx), call.Error)
			}
			broken = conn // the request was not sent
		}
	}
}

// connect returns the connection. It dials if there is none, or only the broken one.
func (b *Backend) connect(ctx context.Context, broken *rpc.Client) (*rpc.Client, error) {
	var conn *rpc.Client
	select {
	case conn = <-b.conn:
		defer func() { b.conn <- conn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if err := b.interrupted(ctx); err != nil || conn != nil && conn != broken {
		return conn, err
	}
	if conn != nil {
		_ = conn.Close()
		conn = nil
	}
	// With ctx's deadline, the dial could time out before ctx reports an error.
	dialCtx, cancel := context.WithCancel(b.open)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	socket, err := b.dial(dialCtx, b.addr)
	if err == nil {
		conn = rpc.NewClient(socket)
	}
	return conn, err
}

func (b *Backend) interrupted(ctx context.Context) error {
	return cmp.Or(context.Cause(b.open), ctx.Err())
}

func wrap(op, key string, err error) error {
	if err == nil || errors.Is(err, locker.ErrLost) {
		return err
	}
	return &locker.Error{Op: op, Key: key, Backend: name, Err: err}
}
