package client_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

// borrow returns text in memory that reuse overwrites, as a web framework does after a handler.
func borrow(text string) (borrowed string, reuse func()) {
	buffer := []byte(text)
	return unsafe.String(&buffer[0], len(buffer)), func() { copy(buffer, strings.Repeat("#", len(buffer))) }
}

// keeper is a backend that keeps every key that it is passed.
type keeper struct {
	*membackend.Backend
	keys *[]string
}

func (k keeper) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	*k.keys = append(*k.keys, req.Key)
	return k.Backend.Acquire(ctx, req)
}

func (k keeper) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	*k.keys = append(*k.keys, key)
	return k.Backend.Inspect(ctx, key)
}

func (k keeper) Break(_ context.Context, h locker.Holding) error {
	*k.keys = append(*k.keys, h.Key)
	return nil
}

func TestKeysAreCopied(t *testing.T) {
	idle := func(context.Context, *locker.Lock) error { return nil }
	for name, call := range map[string]func(context.Context, *locker.Client, string) error{
		"Acquire": func(ctx context.Context, c *locker.Client, key string) error {
			lock, err := c.Acquire(ctx, key)
			if err == nil {
				releaseWhenDone(lock)
			}
			return err
		},
		"Do":   func(ctx context.Context, c *locker.Client, key string) error { return c.Do(ctx, key, idle) },
		"Lead": func(ctx context.Context, c *locker.Client, key string) error { return c.Lead(ctx, key, idle) },
		"DoAll": func(ctx context.Context, c *locker.Client, key string) error {
			return c.DoAll(ctx, []string{key}, func(context.Context, map[string]*locker.Lock) error { return nil })
		},
		"Inspect": func(ctx context.Context, c *locker.Client, key string) error {
			_, err := c.Inspect(ctx, key)
			return err
		},
		"InspectPermits": func(ctx context.Context, c *locker.Client, key string) error {
			_, err := c.InspectPermits(ctx, key, 1)
			return err
		},
		"Break": func(ctx context.Context, c *locker.Client, key string) error { return c.Break(ctx, key, 1) },
	} {
		t.Run(name, func(t *testing.T) {
			var kept []string
			key, reuse := borrow("order")
			matches(t, call(t.Context(), newClient(t, keeper{membackend.New(), &kept}), key), nil)
			reuse()
			equal(t, "the backend's keys", kept, []string{"order"})
		})
	}
}

func TestQueueOutlivesTheKeyOfItsFirstCaller(t *testing.T) {
	bubble(t, func(t *testing.T) {
		_, c := setup(t)
		key, reuse := borrow("k")
		first, err := c.Acquire(t.Context(), key)
		matches(t, err, nil)
		time.AfterFunc(time.Second, func() {
			reuse()
			matches(t, first.Release(t.Context()), nil)
		})
		matches(t, acquire(t, c, locker.WithWait(time.Minute)).Release(t.Context()), nil)
	})
}

func TestOtherArgumentsAreCopied(t *testing.T) {
	c := newClient(t, membackend.New())
	label, reuse := borrow("host")
	holder := locker.WithHolder(label)
	reuse()
	lock := acquire(t, c, holder)
	equal(t, "holder", lock.Holder(), "host")

	key, reuse := borrow("k")
	holders := c.Watch(t.Context(), key, 0)
	reuse()
	for holding, err := range holders {
		matches(t, err, nil)
		equal(t, "watched token", holding.Token, lock.Token())
		break
	}

	ticket, err := lock.Detach(t.Context(), time.Minute)
	matches(t, err, nil)
	text, reuse := borrow(string(ticket))
	lock, err = c.Attach(t.Context(), locker.Ticket(text))
	matches(t, err, nil)
	reuse()
	equal(t, "attached key", lock.Key(), "k")
	releaseWhenDone(lock)

	key, reuse = borrow("k")
	_, err = c.Acquire(t.Context(), key, locker.WithTTL(0))
	reuse()
	failure, _ := errors.AsType[*locker.Error](err)
	equal(t, "the error's key", failure.Key, "k")

	var guard locker.Guard
	write := func() error { return nil }
	key, reuse = borrow("k")
	matches(t, guard.Do(key, 2, write), nil)
	reuse()
	matches(t, guard.Do("k", 1, write), locker.ErrStaleToken)
}
