package routine

import (
	"context"
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest/pgtest"
)

// inFakeTime calls play on a fake clock, with a copy of d whose rival and scenes are on that clock too.
//
// No login may fail in it. The pool's callers would then wait for a mutex whose holder sleeps, which stops the clock.
func (d *deployment) inFakeTime(t *testing.T, play func(*testing.T, *deployment)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // the clock stops with the test, and pgx closes in the background
		inBubble := *d
		inBubble.fakeTime = true
		inBubble.openRival(t)
		play(t, &inBubble)
	})
}

// pipes is a wiring for PostgreSQL on a fake clock, which an idle socket would stop.
type pipes struct{ closed bool }

func (*pipes) dialServer(ctx context.Context, addr string) (net.Conn, error) {
	return pgtest.DialInFakeTime(ctx, addr)
}

func (p *pipes) pair(_ context.Context, server net.Addr) (near, far net.Conn, err error) {
	if p.closed {
		return nil, nil, net.ErrClosed
	}
	near, far = net.Pipe()
	return pipe{near, server}, far, nil
}

func (p *pipes) close() { p.closed = true }

// pipe is like socket.
type pipe struct {
	net.Conn
	server net.Addr
}

func (p pipe) RemoteAddr() net.Addr { return p.server }

func (p pipe) Read(data []byte) (int, error) {
	n, err := p.Conn.Read(data)
	return n, asSocketError("read", err)
}

func (p pipe) Write(data []byte) (int, error) {
	n, err := p.Conn.Write(data)
	return n, asSocketError("write", err)
}

// asSocketError replaces the error of a closed pipe, which no driver knows.
func asSocketError(op string, err error) error {
	if errors.Is(err, io.ErrClosedPipe) {
		return &net.OpError{Op: op, Net: "tcp", Err: syscall.EPIPE}
	}
	return err
}
