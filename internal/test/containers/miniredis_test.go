package main

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend"
)

// Applications use miniredis in their unit tests. It needs no container.
func TestMiniredis(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, addr := t.Context(), miniredis.RunT(t).Addr()
	byURL, err := locker.Open(ctx, "redis://"+addr)
	must(err)
	defer byURL.Close()
	client := redis.NewClient(&redis.Options{Addr: addr})
	defer client.Close()
	b, err := redisbackend.New(ctx, client, redisbackend.Options{})
	must(err)
	defer b.Close()

	first, err := byURL.Acquire(ctx, "k")
	must(err)
	must(first.Extend(ctx))
	req := locker.Request{Key: "k", ID: "second", TTL: 50 * time.Millisecond, NoWait: true}
	if _, err := b.Acquire(ctx, req); !errors.Is(err, locker.ErrHeld) {
		t.Fatalf("Acquire of a held lock: %v", err)
	}
	released := make(chan error, 1)
	time.AfterFunc(100*time.Millisecond, func() { released <- first.Release(ctx) })
	req.NoWait = false
	second, err := b.Acquire(ctx, req)
	must(errors.Join(err, <-released))
	third, err := byURL.Acquire(ctx, "k") // when the second has expired
	must(err)
	if first.Token() >= second.Token || second.Token >= third.Token() {
		t.Errorf("tokens %d, %d, %d do not increase", first.Token(), second.Token, third.Token())
	}
	for held, err := range b.List(ctx) {
		must(err)
		must(b.Break(ctx, held))
	}
	if err := third.Extend(ctx); !errors.Is(err, locker.ErrLost) {
		t.Errorf("Extend after Break: %v", err)
	}

	var calls sync.WaitGroup
	for i := range 8 {
		calls.Go(func() {
			extend := func(ctx context.Context, lock *locker.Lock) error { return lock.Extend(ctx) }
			if err := byURL.Do(ctx, strconv.Itoa(i), extend); err != nil {
				t.Error(err)
			}
		})
	}
	calls.Wait()
}

// miniredis panics if it is closed while it serves INFO, which a new Backend sends in the background.
func TestMiniredisCanCloseRightAfterTheClient(t *testing.T) {
	for range 300 {
		server := miniredis.NewMiniRedis()
		servertest.Must(t, server.Start())
		client, err := locker.Open(t.Context(), "redis://"+server.Addr())
		servertest.Must(t, err)
		servertest.Must(t, client.Close())
		served := server.CommandCount()
		running := server.Server()
		server.Close()
		if late := running.TotalCommands() - served; late > 0 {
			t.Fatalf("%d commands arrived after Close", late)
		}
	}
}

// This is the recipe in the documentation of package redisbackend.
func TestMiniredisExpiresALockWithSetTime(t *testing.T) {
	server := miniredis.RunT(t)
	client, err := locker.Open(t.Context(), "redis://"+server.Addr())
	servertest.Must(t, err)
	defer client.Close()
	lock, err := client.Acquire(t.Context(), "k")
	servertest.Must(t, err)
	server.SetTime(time.Now().Add(time.Hour))
	if err := lock.Extend(t.Context()); !errors.Is(err, locker.ErrLost) {
		t.Errorf("Extend after the TTL: %v", err)
	}
	_, err = client.Acquire(t.Context(), "k", locker.WithNoWait())
	servertest.Must(t, err)
}
