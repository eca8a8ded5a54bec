package redisbackend_test

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// Calls return their context's error promptly, even if the server hangs.
func TestCallsEndWithTheirCtx(t *testing.T) {
	t.Parallel()
	server := start(t)
	b := open(t, server.URL)
	held := acquire(t, b, request("k"))
	end := time.Now().Add(1200 * time.Millisecond)
	ctx, cancel := context.WithDeadline(t.Context(), end.Add(-3*time.Millisecond))
	defer cancel()
	if _, err := b.Extend(ctx, held); err != nil { // leaves a connection with nearly the same deadline
		t.Fatal(err)
	}
	if err := server.Pause(t.Context()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel = context.WithDeadline(t.Context(), end)
	defer cancel()
	if _, err := b.Extend(ctx, held); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Extend = %v, want the ctx's error", err)
	}

	list := func(ctx context.Context) (err error) {
		begun := time.Now()
		for _, err = range b.List(ctx) {
		}
		if took := time.Since(begun); took > 5*time.Second {
			t.Errorf("List ended %v after its ctx", took)
		}
		return err
	}
	ctx, cancel = context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := list(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("List = %v, want the ctx's error", err)
	}
	ctx, cancel = context.WithCancel(t.Context())
	time.AfterFunc(50*time.Millisecond, cancel)
	if err := list(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("List = %v, want the ctx's error", err)
	}
	if err := server.Resume(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestOpenEndsWithItsCtx(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	silent := fake(t, func(conn net.Conn) { _, _ = conn.Read(make([]byte, 1)); <-t.Context().Done() })
	for range 20 {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		if _, err := locker.OpenLocker(ctx, "redis://"+silent, locker.Config{}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("OpenLocker = %v, want the ctx's error", err)
		}
		cancel()
	}
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(20*time.Millisecond, cancel)
	begun := time.Now()
	if _, err := locker.OpenLocker(ctx, "redis://"+silent, locker.Config{}); !errors.Is(err, context.Canceled) || time.Since(begun) > 4*time.Second {
		t.Errorf("OpenLocker = %v after %v, want the ctx's error at once", err, time.Since(begun))
	}
}
