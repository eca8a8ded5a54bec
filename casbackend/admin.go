package casbackend

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/hint"
)

// Inspect implements [locker.Inspector]. The number of waiters is unknown.
func (b *Backend) Inspect(ctx context.Context, key string) (h locker.Holding, err error) {
	key = strings.Clone(key)
	err = b.callNew(ctx, "inspect", key, func(ctx context.Context) error {
		if !isLockKey(key) {
			h = holding(key, Entry{})
			return nil
		}
		isPoll := hint.From(ctx).Poll
		if isPoll {
			if streamed, ok := b.followed(key); ok {
				h = streamed
				return nil
			}
		}
		return b.attempt(ctx, key, func(_ context.Context, e Entry) error {
			h = holding(key, e)
			if isPoll {
				b.follow(key, e)
			}
			return nil
		})
	})
	return h, err
}

// InspectsFor reports whether i is b, and not a type that embeds it and may change its keys.
func (b *Backend) InspectsFor(i locker.Inspector) bool { return i == locker.Inspector(b) }

// isLockKey reports whether Acquire accepts the key. A Store may keep other things under other keys.
func isLockKey(key string) bool { return backend.CheckKey(key) == nil && !isReserved(key) }

func holding(key string, e Entry) locker.Holding {
	h := locker.Holding{Key: key, Waiters: -1}
	if !e.held() {
		return h
	}
	h.ID = e.ID
	h.Holder = e.Holder
	h.Token = e.Token
	h.Remaining = e.remaining()
	if e.Token <= micros(e.Written) { // the token is the time of the grant
		h.Since = time.UnixMicro(int64(e.Token))
	}
	return h
}

// List implements [locker.Lister]. It yields [errors.ErrUnsupported] unless the store is a [Lister].
func (b *Backend) List(ctx context.Context) iter.Seq2[locker.Holding, error] {
	return func(yield func(locker.Holding, error) bool) {
		var previous []Entry
		cursor := ""
		for {
			page, next, err := b.listPage(ctx, cursor, previous)
			if err != nil {
				yield(locker.Holding{}, err)
				return
			}
			for _, e := range page {
				e = b.withAllowance(e)
				isHeldLock := e.held() && !isReserved(e.Key)
				if !isHeldLock {
					continue
				}
				if !yield(holding(e.Key, e), nil) {
					return
				}
			}
			if next == "" {
				return
			}
			previous = page
			cursor = next
		}
	}
}

func (b *Backend) listPage(ctx context.Context, cursor string, previous []Entry) (page []Entry, next string, err error) {
	err = b.call(ctx, "list", "", func(ctx context.Context) (err error) {
		lister, ok := b.store.(Lister)
		if !ok {
			return fmt.Errorf("the store cannot list records: %w", errors.ErrUnsupported)
		}
		page, next, err = lister.List(ctx, cursor)
		if err != nil {
			return err
		}
		return verifyPage(page, previous, cursor, next)
	})
	return page, next, err
}

// Break implements [locker.Breaker]. The holder notices at its next renewal.
func (b *Backend) Break(ctx context.Context, held locker.Holding) error {
	held.Key = strings.Clone(held.Key)
	return b.call(ctx, "break", held.Key, func(ctx context.Context) error {
		if err := backend.CheckBreak(held); err != nil {
			return err
		}
		mayHaveFreed := false // by a write whose reply was lost
		return b.update(ctx, held.Key, func(ctx context.Context, e Entry) error {
			ended := !e.held() || e.Token != held.Token || isReserved(held.Key)
			switch {
			case ended && mayHaveFreed:
				return nil
			case ended:
				return locker.ErrLost
			}
			err := b.free(ctx, held.Key, e.Version, Record{Token: e.Token})
			if errors.Is(err, ErrTransient) && !errors.Is(err, locker.ErrRefused) {
				mayHaveFreed = true
			}
			return err
		})
	})
}
