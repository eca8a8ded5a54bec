package redisbackend

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/topology"
)

// administer runs an operation that a Client does not retry.
func (b *Backend) administer(ctx context.Context, op, key string, call func(context.Context) error) error {
	return b.core.run(ctx, op, key, func(ctx context.Context) error {
		return topology.Outlast(ctx, b.router, func() error { return call(ctx) })
	})
}

// Inspect implements [locker.Inspector].
func (b *Backend) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	return b.core.inspect(ctx, key, func(ctx context.Context, key string) (h locker.Holding, err error) {
		err = topology.Outlast(ctx, b.router, func() error {
			h, err = b.inspect(ctx, key)
			return err
		})
		return h, err
	})
}

// InspectsFor reports whether i is this Backend, and not a wrapper that may change its keys.
func (b *Backend) InspectsFor(i locker.Inspector) bool { return i == locker.Inspector(b) }

// inspect implements Inspect. It reports an invalid key as free, without asking a server.
func (c *core) inspect(ctx context.Context, key string, read inspectFunc) (h locker.Holding, err error) {
	err = c.run(ctx, "inspect", key, func(ctx context.Context) error {
		if !isValid(key) {
			h.Key = key
			return nil
		}
		return c.outages.Read(ctx, func(ctx context.Context) (err error) {
			h, err = read(ctx, key)
			return err
		})
	})
	return h, err
}

func isValid(key string) bool { return backend.CheckKey(key) == nil }

func (b *Backend) inspect(ctx context.Context, key string) (locker.Holding, error) {
	res, err := b.do(ctx, b.core.store.Inspect(key))
	if err != nil {
		return locker.Holding{}, err
	}
	h := locker.Holding{
		Key: key, ID: res.ID, Holder: res.Label, Token: res.Token, Remaining: res.Remaining,
		Waiters: res.Waiters, Readers: res.Readers,
	}
	if h.Token != 0 {
		h.Since = time.UnixMicro(int64(h.Token)) // the time of the grant, unless the clock was set back
	}
	return h, nil
}

// Inspect implements [locker.Inspector]. It returns what a majority of the servers report.
func (r *Redlock) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	return r.core.inspect(ctx, key, r.group.Inspect)
}

// InspectsFor reports whether i is this Redlock, and not a wrapper that may change its keys.
func (r *Redlock) InspectsFor(i locker.Inspector) bool { return i == locker.Inspector(r) }

// Break implements [locker.Breaker]. A connected holder is notified at once.
func (b *Backend) Break(ctx context.Context, held locker.Holding) error {
	inDoubt := false
	return b.administer(ctx, "break", held.Key, func(ctx context.Context) error {
		if err := backend.CheckBreak(held); err != nil {
			return err
		}
		res, err := b.do(ctx, b.core.store.Break(held.Key, "", held.Token).Declare(held.ID))
		inDoubt = inDoubt || res.InDoubt
		switch {
		case err != nil || res.Status == script.OK:
			return err
		case inDoubt:
			return errors.New("the grant has ended, but a reply was lost, so it is unknown whether this call ended it")
		}
		return locker.ErrLost
	})
}

// Break implements [locker.Breaker]. A connected holder is notified at once.
func (r *Redlock) Break(ctx context.Context, held locker.Holding) error {
	return r.core.run(ctx, "break", held.Key, func(ctx context.Context) error {
		if err := backend.CheckBreak(held); err != nil {
			return err
		}
		return r.group.Break(ctx, held)
	})
}

// Forget makes the server drop an unused lock's last token after 15 seconds instead of
// [Options.Retention]. The next token is still greater, unless the server's clock is set back.
// The error matches [locker.ErrHeld] if the lock has a holder or waiters.
func (b *Backend) Forget(ctx context.Context, key string) error {
	key = strings.Clone(key) // the error keeps it
	return b.administer(ctx, "forget", key, func(ctx context.Context) error {
		if !isValid(key) {
			return nil
		}
		res, err := b.do(ctx, b.core.store.Forget(key))
		if err == nil && res.Status != script.OK {
			return &locker.HeldError{Key: key}
		}
		return err
	})
}

// Forget is like [Backend.Forget]. A server that is unreachable keeps the token for the full
// retention.
func (r *Redlock) Forget(ctx context.Context, key string) error {
	key = strings.Clone(key) // the error keeps it, and so does a request to a slow server
	return r.core.run(ctx, "forget", key, func(ctx context.Context) error {
		if !isValid(key) {
			return nil
		}
		return r.group.Forget(ctx, key)
	})
}

// Review implements [locker.Reviewer]. It covers eviction, persistence, permissions and replicas.
func (b *Backend) Review(ctx context.Context) ([]locker.Finding, error) { return b.core.review(ctx) }

// Review implements [locker.Reviewer]. It covers eviction, persistence and permissions.
func (r *Redlock) Review(ctx context.Context) ([]locker.Finding, error) { return r.core.review(ctx) }

func (c *core) review(ctx context.Context) (findings []locker.Finding, err error) {
	err = c.run(ctx, "review", "", func(ctx context.Context) error {
		examiner := c.examiner
		examiner.Thorough = true
		report, err := c.examine(ctx, examiner)
		findings = report.Findings()
		return err
	})
	return findings, err
}
