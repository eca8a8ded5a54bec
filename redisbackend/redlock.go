package redisbackend

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/redlock"
	"github.com/locker/locker/redisbackend/internal/transport"
)

var (
	_ locker.Locker    = (*Redlock)(nil)
	_ locker.Inspector = (*Redlock)(nil)
	_ locker.Lister    = (*Redlock)(nil)
	_ locker.Breaker   = (*Redlock)(nil)
	_ locker.Reviewer  = (*Redlock)(nil)

	_ locker.BatchExtender = (*Redlock)(nil)
)

// redlockName is Redlock's name in errors.
const redlockName = "redlock"

// DefaultQuarantine is the default of [RedlockOptions.Quarantine]. It allows TTLs of up to a minute.
const DefaultQuarantine = 66 * time.Second

// RedlockOptions are the settings of a Redlock. All clients of the same locks must agree on Prefix,
// Quarantine and Durable. The zero value selects the defaults.
type RedlockOptions struct {
	// Prefix is as in [Options].
	Prefix string
	// Quarantine is how long a server does not vote after it was restarted, flushed or first used,
	// because it may have lost earlier votes. It must exceed every TTL by a tenth; Acquire and
	// Extend refuse longer TTLs. It must also exceed the difference between the servers' clocks.
	// The default is DefaultQuarantine.
	Quarantine time.Duration
	// Durable declares that every server has "appendonly yes" and "appendfsync always". A server
	// that restarts with its data then needs no quarantine. NewRedlock verifies the first setting,
	// and Review the second.
	Durable bool
	// Retention is as in [Options].
	Retention time.Duration
	// AllowEviction is as in [Options].
	AllowEviction bool
	// Logger is as in [Options].
	Logger *slog.Logger
}

// Redlock is a [locker.Locker] on 3, 5 or 7 independent Redis servers. A client holds a lock when a
// majority of the servers have granted it, so locks survive the failure of a minority.
//
// A grant's fencing token has been accepted by a majority, and each server accepts only increasing
// tokens. Tokens therefore increase regardless of the clients' clocks.
//
// A server that may have lost data does not vote for [RedlockOptions.Quarantine]. New servers count
// as such, so they grant nothing at first.
type Redlock struct {
	core  *core
	group *redlock.Group
}

// NewRedlock returns a Redlock on the servers of the given clients. It copies their settings and
// makes its own connections, so it neither uses nor closes the clients. Their hooks are not called.
//
// NewRedlock contacts the servers. It logs a warning if a minority is unreachable, rejects the login
// or is a replica. It fails if a majority does, if two clients lead to the same server, or if locks
// cannot work on one of them for another reason.
func NewRedlock(ctx context.Context, clients []*redis.Client, opts RedlockOptions) (*Redlock, error) {
	configs := make([]transport.Config, len(clients))
	for i, client := range clients {
		if client == nil {
			return nil, backend.Wrap(redlockName, "open", "", fmt.Errorf("client %d is nil", i+1))
		}
		configs[i].Redis = *client.Options()
	}
	r, err := newRedlock(ctx, configs, opts)
	return r, backend.Wrap(redlockName, "open", "", err)
}

func newRedlock(ctx context.Context, configs []transport.Config, opts RedlockOptions) (*Redlock, error) {
	c, err := newCore(redlockName, Options{
		Prefix: opts.Prefix, Retention: opts.Retention, AllowEviction: opts.AllowEviction, Logger: opts.Logger,
	})
	if err != nil {
		return nil, err
	}
	group, err := redlock.New(c.gate, configs, redlock.Options{
		Store: c.store, Quarantine: cmp.Or(opts.Quarantine, DefaultQuarantine), Durable: opts.Durable, Logger: c.logger,
	})
	if err != nil {
		return nil, err
	}
	c.examiner.Redlock = true
	c.examiner.Durable = opts.Durable
	c.caps.Fencing = locker.FencingFailover
	if !opts.Durable {
		c.caps.EarlyFree = locker.EarlyFreeRestart // of a majority at once
	}
	if _, err := c.start(ctx, group); err != nil {
		return nil, err
	}
	c.trackOutages(group.Inspect, false)
	return &Redlock{core: c, group: group}, nil
}

// Capabilities implements [locker.Locker].
func (r *Redlock) Capabilities() locker.Capabilities { return r.core.caps }

// Close implements [locker.Locker].
func (r *Redlock) Close() error {
	r.core.close()
	return nil
}
