//go:build unix

package main

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
)

// broken holds lockers with planted bugs, which show that a run can detect violations.
var broken = map[string]func(locker.Locker) locker.Locker{
	"double":  func(l locker.Locker) locker.Locker { return double{disguised{l}} },
	"overdue": func(l locker.Locker) locker.Locker { return overdue{l} },
	"token": func(l locker.Locker) locker.Locker {
		return &token{disguised: disguised{l}, given: make(map[string]uint64)}
	},
	"kept":   func(l locker.Locker) locker.Locker { return kept{l} },
	"choosy": func(l locker.Locker) locker.Locker { return &choosy{Locker: l} },
	"tired":  func(l locker.Locker) locker.Locker { return &tired{Locker: l} },
	"leaky":  func(l locker.Locker) locker.Locker { return leaky{l} },
	"shy":    func(l locker.Locker) locker.Locker { return shy{l} },
	"weak":   func(l locker.Locker) locker.Locker { return weak{l} },
}

// An occasional bug strikes once in this many calls.
const often = 10

func brokenNames() string { return strings.Join(slices.Sorted(maps.Keys(broken)), ", ") }

func breakIt(name string, l locker.Locker) locker.Locker {
	if name == "" {
		return l
	}
	return broken[name](l)
}

// double occasionally locks another key than the requested one.
type double struct{ disguised }

func (d double) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	asked := req.Key
	if rand.IntN(often) == 0 {
		req.Key += "/" + req.ID
	}
	real, err := d.Locker.Acquire(ctx, req)
	return disguise(real, asked, real.Token), err
}

// disguise returns a lease with another key and token.
func disguise(real locker.Lease, key string, token uint64) locker.Lease {
	lease := real
	lease.Key, lease.Token, lease.State = key, token, real
	return lease
}

// undisguised returns the real lease. A withdrawal is never disguised.
func undisguised(lease locker.Lease) locker.Lease {
	if real, ok := lease.State.(locker.Lease); ok {
		return real
	}
	return lease
}

// disguised is a Locker whose leases may be disguised.
type disguised struct{ locker.Locker }

func (d disguised) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	real, err := d.Locker.Extend(ctx, undisguised(lease))
	return disguise(real, lease.Key, lease.Token), err
}

func (d disguised) Release(ctx context.Context, lease locker.Lease) error {
	return d.Locker.Release(ctx, undisguised(lease))
}

// overdue reports every renewal as a success.
type overdue struct{ locker.Locker }

func (o overdue) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	ctx, cancel := context.WithTimeout(ctx, lease.TTL/4)
	defer cancel()
	fresh, err := o.Locker.Extend(ctx, lease)
	if err != nil {
		fresh, fresh.Start = lease, time.Now()
	}
	return fresh, nil
}

// token occasionally repeats a token.
type token struct {
	disguised
	mu    sync.Mutex
	given map[string]uint64 // the last token of each key
}

func (t *token) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	real, err := t.Locker.Acquire(ctx, req)
	t.mu.Lock()
	defer t.mu.Unlock()
	given := t.given[req.Key]
	if err == nil && (given == 0 || rand.IntN(often) > 0) {
		given = real.Token
		t.given[req.Key] = given
	}
	return disguise(real, req.Key, given), err
}

// kept occasionally ignores a release, and renews that lock forever.
type kept struct{ locker.Locker }

func (k kept) Release(ctx context.Context, lease locker.Lease) error {
	if lease.Token == 0 || rand.IntN(often) > 0 {
		return k.Locker.Release(ctx, lease)
	}
	go func() {
		for err := error(nil); err == nil; lease, err = k.Extend(context.Background(), lease) {
			pace.Sleep(context.Background(), lease.TTL/3)
		}
	}()
	return nil
}

// choosy hangs on one key after its first few requests.
type choosy struct {
	locker.Locker
	mu  sync.Mutex
	key string
	had int
}

func (c *choosy) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	c.mu.Lock()
	if c.key == "" {
		c.key = req.Key
	}
	if c.key == req.Key {
		c.had++
	}
	deaf := c.key == req.Key && c.had > often
	c.mu.Unlock()
	if deaf {
		<-ctx.Done()
		return locker.Lease{}, ctx.Err()
	}
	return c.Locker.Acquire(ctx, req)
}

// tired renews once, and never again.
type tired struct {
	locker.Locker
	renewed atomic.Bool
}

func (t *tired) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	if t.renewed.Swap(true) {
		return lease, errors.New("injected renewal failure")
	}
	return t.Locker.Extend(ctx, lease)
}

// leaky occasionally leaks a goroutine.
type leaky struct{ locker.Locker }

func (l leaky) Release(ctx context.Context, lease locker.Lease) error {
	if rand.IntN(often) == 0 {
		go func() { select {} }()
	}
	return l.Locker.Release(ctx, lease)
}

// weak gives every writer a reader's lease. It is harmless without Capabilities.Shared.
type weak struct{ locker.Locker }

func (w weak) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	req.Shared = w.Capabilities().Shared
	return w.Locker.Acquire(ctx, req)
}

// shy refuses every try-lock without asking the server.
type shy struct{ locker.Locker }

func (s shy) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if req.NoWait {
		return locker.Lease{}, locker.ErrHeld
	}
	return s.Locker.Acquire(ctx, req)
}
