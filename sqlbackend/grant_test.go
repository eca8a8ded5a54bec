package sqlbackend_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// stranding lets a test take a grant statement off the wire, and deliver it later.
type stranding struct {
	armed    atomic.Bool
	stranded chan func() []byte // delivers the statement, and returns the server's reply
}

// deliver sends the stranded statement. One that the server does not complete would prove nothing.
func (s *stranding) deliver(t *testing.T) {
	t.Helper()
	reply := servertest.Receive(t, s.stranded)()
	const mariaDBEnd = "\xfe\x00\x00" // starts the packet that follows the rows
	if !bytes.Contains(reply, []byte("SELECT ")) && !bytes.Contains(reply, []byte(mariaDBEnd)) {
		t.Fatalf("the late statement did not complete: %q", reply)
	}
}

func (s *stranding) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return &strandingConn{Conn: conn, stranding: s}, nil
}

type strandingConn struct {
	net.Conn
	*stranding
	broken atomic.Bool // for the client; the server still has the connection
}

// isCancelRequest reports whether a message has that code after its length.
func isCancelRequest(p []byte) bool {
	const code = 80877102
	return len(p) >= 8 && binary.BigEndian.Uint32(p[4:]) == code
}

func (c *strandingConn) Write(p []byte) (int, error) {
	if isCancelRequest(p) { // pgx sends one in the background, and it could stop the late statement
		return 0, io.ErrClosedPipe
	}
	isGrant := bytes.Contains(p, []byte("WITH seen")) || bytes.Contains(p, []byte(upsertText))
	if isGrant && c.armed.Swap(false) {
		c.broken.Store(true)
		statement := bytes.Clone(p)
		c.stranded <- func() []byte {
			defer c.Conn.Close()
			_ = c.SetDeadline(time.Now().Add(time.Minute))
			_, _ = c.Conn.Write(statement)
			_ = c.Conn.(*net.TCPConn).CloseWrite()
			reply, _ := io.ReadAll(c.Conn)
			return reply
		}
		return len(p), nil
	}
	if c.broken.Load() {
		return 0, io.ErrClosedPipe
	}
	return c.Conn.Write(p)
}

func (c *strandingConn) Read(p []byte) (int, error) {
	if c.broken.Load() {
		return 0, io.EOF
	}
	return c.Conn.Read(p)
}

func (c *strandingConn) Close() error {
	if c.broken.Load() {
		return nil
	}
	return c.Conn.Close()
}

// The statement reads the row itself, so a new version of the row does not stop it.
func TestLateGrantIsBarred(t *testing.T) {
	t.Parallel()
	ctx, d := t.Context(), startPostgres(t)
	wire := &stranding{stranded: make(chan func() []byte, 1)}
	b, other := open(t, d.url, locker.Config{Dial: wire.dial}), open(t, d.url, locker.Config{})
	deliverLate := func(key string) {
		t.Helper()
		wire.deliver(t)
		if h, err := other.Inspect(ctx, key); err != nil || h.Token != 0 {
			t.Errorf("after a late statement, the key is %+v, %v", h, err)
		}
	}

	wire.armed.Store(true)
	check(t, b.Release(ctx, acquire(t, b, "released")))
	deliverLate("released")

	holder := acquire(t, other, "refused")
	wire.armed.Store(true)
	if _, err := b.Acquire(ctx, request("refused")); !errors.Is(err, locker.ErrHeld) {
		t.Errorf("got %v, want ErrHeld", err)
	}
	check(t, other.Release(ctx, holder))
	deliverLate("refused")
}

func (d database) testExpiredRowIsGranted(t *testing.T) {
	const high uint64 = 1 << 52 // as after the clock was set back
	b := open(t, d.url+"&table=expired", locker.Config{})
	acquire(t, b, "k")
	d.exec(t, fmt.Sprintf("UPDATE expired SET written_us = written_us - 60000000, token = %d WHERE lock_key = 'k'", high))
	lease := acquire(t, b, "k")
	if h, err := b.Inspect(t.Context(), "k"); err != nil || lease.Token != high+1 || h.Token != lease.Token {
		t.Errorf("granted token %d after %d, and stored %+v, %v", lease.Token, high, h, err)
	}
}

// The row with the empty key holds the floor.
func (d database) testInvalidKeys(t *testing.T) {
	b := open(t, d.url+"&table=invalid", locker.Config{})
	lease := acquire(t, b, "k")
	d.exec(t, "DELETE FROM invalid WHERE lock_key = ''")
	d.exec(t, "INSERT INTO invalid SELECT '', version, request_id, holder, 7, ttl_ns, written_us FROM invalid")
	tokens, err := b.InspectTokens(t.Context(), []string{"", "k", "\xff"})
	if err != nil || tokens[0] != 0 || tokens[1] != lease.Token || tokens[2] != 0 {
		t.Errorf("InspectTokens = %v, %v; want only the token of the valid key", tokens, err)
	}
	if h, err := b.Inspect(t.Context(), ""); err != nil || h.Token != 0 {
		t.Errorf("Inspect = %+v, %v; want a free key", h, err)
	}
	wantError(t, b.Break(t.Context(), locker.Holding{Token: 7}), "the key is empty")
}
