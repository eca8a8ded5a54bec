package main

import (
	"errors"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
)

func TestMiniredisReaders(t *testing.T) {
	ctx, server := t.Context(), miniredis.RunT(t)
	b := redistest.Open(t, "redis://"+server.Addr(), locker.Config{})
	first, err := b.Acquire(ctx, locker.Request{Key: "k", ID: "first", TTL: time.Minute, Shared: true})
	servertest.Must(t, err)
	second, err := b.Acquire(ctx, locker.Request{Key: "k", ID: "second", TTL: time.Hour, Shared: true, Holder: "a b"})
	servertest.Must(t, err)
	writer := locker.Request{Key: "k", ID: "writer", TTL: time.Minute, NoWait: true}
	if _, err := b.Acquire(ctx, writer); !errors.Is(err, locker.ErrHeld) {
		t.Fatalf("a writer among readers: %v", err)
	}
	listed := 0
	for held, err := range b.List(ctx) {
		if listed++; err != nil || held.Readers != 2 || held.Token != second.Token || held.Holder != "a b" {
			t.Fatalf("List yields %+v, %v", held, err)
		}
		servertest.Must(t, b.Break(ctx, held))
	}
	_, err = b.Extend(ctx, first)
	servertest.Must(t, errors.Join(err, b.Release(ctx, first)))
	if listed != 1 || server.Exists("locker:{k}:readers") {
		t.Errorf("listed %d locks, and the keys %q remain", listed, server.Keys())
	}
	if lease, err := b.Acquire(ctx, writer); err != nil || lease.Token <= second.Token {
		t.Errorf("the writer got %+v, %v after token %d", lease, err, second.Token)
	}
}
