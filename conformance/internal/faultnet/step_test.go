package faultnet

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"
)

func wantReply(t *testing.T, c net.Conn, want string) {
	t.Helper()
	_ = c.SetReadDeadline(time.Now().Add(time.Minute))
	got := make([]byte, len(want))
	if _, err := io.ReadFull(c, got); err != nil || string(got) != want {
		t.Fatalf("read %q, %v; want %q", got, err, want)
	}
}

func TestStepDeliversOneRequestAtATimeInOrder(t *testing.T) {
	t.Parallel()
	e, n := newEcho(t), newNetwork(t)
	conns := []net.Conn{dial(t, n, e), dial(t, n, e)}
	requests := []string{"one", "two", "three", "four"}
	n.Hold()
	for i, text := range requests {
		send(t, conns[i%2], text)
	}
	for i, text := range requests {
		if err := n.AwaitRequest(t.Context()); err != nil || e.has(text) {
			t.Fatalf("before its step, %q was delivered: %t; AwaitRequest: %v", text, e.has(text), err)
		}
		n.Step()
		wantReply(t, conns[i%2], text)
	}
	_ = conns[0].Close() // the end of a stream is not a request
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if err := n.AwaitRequest(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("AwaitRequest with nothing held = %v, want DeadlineExceeded", err)
	}
}

func TestHoldRepliesDelaysRepliesUntilHeal(t *testing.T) {
	t.Parallel()
	e, n := newEcho(t), newNetwork(t)
	c := dial(t, n, e)
	n.HoldReplies()
	send(t, c, "one")
	for replied := false; !replied; {
		replied = n.Stats().Replies > 0
		_ = c.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("Read = %v, want a timeout", err)
		}
	}
	n.Heal()
	wantReply(t, c, "one")
}

func TestOvertakeDeliversOnlyLaterRequests(t *testing.T) {
	t.Parallel()
	e, n := newEcho(t), newNetwork(t)
	held, later := dial(t, n, e), dial(t, n, e)
	n.Hold()
	send(t, held, "one")
	n.Overtake()
	send(t, held, "two")
	send(t, later, "three")
	wantReply(t, later, "three")
	if replies := n.Stats().Replies; replies != 1 {
		t.Errorf("%d replies before Heal, want 1", replies)
	}
	n.Heal()
	wantReply(t, held, "onetwo")
}
