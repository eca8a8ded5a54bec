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
