package filebackend

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// Inspect implements [locker.Inspector].
func (b *Backend) Inspect(ctx context.Context, key string) (h locker.Holding, err error) {
	err = b.call(ctx, "inspect", key, func(ctx context.Context) error {
		if backend.CheckKey(key) != nil {
			h = locker.Holding{Key: key}
			return nil //nolint:nilerr // nobody can hold an invalid key
		}
		s, err := b.dir.read(ctx, key)
		if err == nil {
			h = b.holding(s)
		}
		return err
	})
	return h, err
}

// InspectsFor lets a Client trust Inspect; see [locker.Inspector].
func (b *Backend) InspectsFor(i locker.Inspector) bool { return i == locker.Inspector(b) }

func (b *Backend) holding(s *state) locker.Holding {
	h := locker.Holding{Key: s.Key}
	for _, e := range s.Queue {
		if b.dir.alive(e) {
			h.Waiters++
		}
	}
	if now := bootNow(); s.heldAt(now) {
		h.ID, h.Holder, h.Token = s.Holder.ID, s.Holder.Label, s.Holder.Token
		h.Since, h.Remaining = time.UnixMicro(s.Holder.Since), s.Holder.Until-now
		for _, g := range s.grants() {
			if g.Shared && g.Until > now {
				h.Readers++
			}
		}
	}
	return h
}

// Break implements [locker.Breaker]. A running holder is notified at once.
func (b *Backend) Break(ctx context.Context, held locker.Holding) error {
	return b.call(ctx, "break", held.Key, func(ctx context.Context) error {
		if err := backend.CheckBreak(held); err != nil {
			return err
		}
		if s, err := b.dir.read(ctx, held.Key); err == nil && s.Holder == nil {
			return locker.ErrLost // an update would create the directory
		}
		return b.dir.update(ctx, held.Key, func(t *txn) error {
			for _, g := range t.grants() {
				if g.Token == held.Token {
					t.notify = append(t.notify, g.entry)
					t.free(func(other grant) bool { return other.ID == g.ID })
					return nil
				}
			}
			return locker.ErrLost
		})
	})
}

// List implements [locker.Lister]. If some state files are unreadable, it yields the other locks
// and then one error.
func (b *Backend) List(ctx context.Context) iter.Seq2[locker.Holding, error] {
	return func(yield func(locker.Holding, error) bool) {
		var held []locker.Holding
		err := b.call(ctx, "list", "", func(ctx context.Context) (err error) {
			held, err = b.list(ctx)
			return err
		})
		for _, h := range held { // outside the gate, because the loop's body may call Close
			if !yield(h, nil) {
				return
			}
		}
		if err != nil {
			yield(locker.Holding{}, err)
		}
	}
}

func (b *Backend) list(ctx context.Context) (held []locker.Holding, _ error) {
	paths, err := b.dir.stateFiles()
	if err != nil {
		return nil, err
	}
	var errs []error
	for _, path := range paths {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if s, err := b.dir.readPath(ctx, path, ""); err != nil {
			errs = append(errs, err)
		} else if h := b.holding(s); h.Token != 0 {
			held = append(held, h)
		}
	}
	return held, errors.Join(errs...)
}
