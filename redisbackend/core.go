package redisbackend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/redisbackend/internal/keyspace"
	"github.com/locker/locker/redisbackend/internal/redlock"
	"github.com/locker/locker/redisbackend/internal/review"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
	"github.com/locker/locker/redisbackend/internal/waiting"
)

// expiryDelay is how long after the end of a lease a waiter may get the lock. It covers the waiter's
// timer, its jitter and its poll.
const expiryDelay = 50 * time.Millisecond

// servers are the connections of a Backend or a Redlock.
type servers interface {
	Primaries(context.Context) ([]*transport.Node, error)
	Close()
}

// core is the part that Backend and Redlock share.
type core struct {
	caps     locker.Capabilities
	gate     *backend.Gate
	store    *script.Store
	logger   *slog.Logger
	servers  servers
	examiner review.Examiner
	outages  *outage.Tracker

	allowEviction bool
}

func newCore(name string, opts Options) (*core, error) {
	prefix := cmp.Or(strings.Clone(opts.Prefix), DefaultPrefix)
	store, err := script.NewStore(prefix, cmp.Or(opts.Retention, DefaultRetention))
	if err != nil {
		return nil, err
	}
	if opts.Replicas < 0 {
		return nil, fmt.Errorf("invalid number of replicas %d", opts.Replicas)
	}
	return &core{
		caps: locker.Capabilities{
			Backend:     name,
			MinTTL:      locker.MinTTL,
			Granularity: time.Microsecond,
			Expiry:      expiryDelay,
			Fallback:    waiting.Fallback,
			Labels:      true,
		},
		gate:     backend.NewGate(),
		store:    store,
		logger:   cmp.Or(opts.Logger, slog.Default()),
		examiner: review.Examiner{Store: store, Replicas: opts.Replicas},

		allowEviction: opts.AllowEviction,
	}, nil
}

// start checks the servers and adapts to their settings. It closes them if it fails.
func (c *core) start(ctx context.Context, s servers) (review.Report, error) {
	c.servers = s
	report, err := c.examine(ctx, c.examiner)
	if err == nil {
		err = c.checkEviction(ctx, report)
	}
	if err != nil {
		err = c.blamePool(err)
		c.close()
		return review.Report{}, err
	}
	c.caps.Notifies = report.Publishes()
	c.caps.ReportsLoss = report.Publishes()
	if err := report.Rejection(); err != nil {
		c.logger.WarnContext(ctx, "the server rejected a command, so locks or jobs may not work",
			"backend", c.caps.Backend, "error", err)
	}
	if c.examiner.Redlock {
		for _, absent := range report.Absent() {
			c.logger.WarnContext(ctx, absent.Message, "backend", c.caps.Backend)
		}
	}
	if report.NeedsPinning() {
		c.store.Pin()
	}
	c.store.SetGrouped(report.Unsharded())
	sweeper := keyspace.Sweeper{Store: c.store, Primaries: s.Primaries, Marked: report.Marked()}
	c.gate.Go(func(ctx context.Context) { sweeper.Run(ctx, report.MayHavePinned()) })
	return report, nil
}

// checkEviction refuses a server that evicts held locks, and warns of one that may.
func (c *core) checkEviction(ctx context.Context, report review.Report) error {
	for _, risk := range report.EvictionRisks() {
		c.caps.EarlyFree |= locker.EarlyFreeEviction
		switch {
		case c.allowEviction:
		case risk.Severity == locker.SeverityUnsafe:
			return errors.New(risk.Message + "; to accept two holders, set allow_eviction=true in the URL or AllowEviction in the options")
		default:
			c.logger.WarnContext(ctx, risk.Message, "backend", c.caps.Backend)
		}
	}
	return nil
}

// trackOutages sets c.outages. With failover, another server can replace one that refuses connections.
func (c *core) trackOutages(inspect inspectFunc, failover bool) {
	c.outages = &outage.Tracker{
		Gate: c.gate,
		Probe: func(ctx context.Context) error {
			_, err := inspect(ctx, outage.ProbeKey)
			return err
		},
		Routine: func(err error) time.Duration {
			// A Redlock's error can name one server that is down and another that has only paused.
			onlyRefused := transport.IsUnreachable(err) && !errors.Is(err, transport.ErrTimeout)
			if onlyRefused && !failover {
				return outage.Restart
			}
			return outage.Pause
		},
	}
}

func (c *core) examine(ctx context.Context, examiner review.Examiner) (review.Report, error) {
	nodes, err := c.servers.Primaries(ctx)
	if err != nil {
		return review.Report{}, err
	}
	return examiner.Examine(ctx, nodes)
}

// run calls f, unless ctx has ended or the Locker is closed. Close makes f return by failing its
// calls to the servers.
func (c *core) run(ctx context.Context, op, key string, f func(context.Context) error) error {
	err := cmp.Or(ctx.Err(), c.gate.Context().Err())
	if err == nil {
		err = f(ctx)
	}
	return c.wrap(ctx, op, key, err)
}

// wrap gives an error the form of the contract.
func (c *core) wrap(ctx context.Context, op, key string, err error) error {
	switch {
	case err == nil:
		return nil
	case c.gate.Context().Err() != nil, errors.Is(err, locker.ErrClosed):
		return locker.ErrClosed
	case errors.Is(err, locker.ErrLost): // a definite result, even if ctx has ended since
	case ctx.Err() != nil && !errors.Is(err, ctx.Err()):
		err = fmt.Errorf("%w: %w", ctx.Err(), err)
	}
	hasReserve := op == "extend" || op == "release" // without it, the Router names the pool
	if !hasReserve {
		err = c.blamePool(err)
	}
	return backend.Wrap(c.caps.Backend, op, key, err)
}

// blamePool names the application's pool in err, if that has kept the call waiting.
func (c *core) blamePool(err error) error {
	if node, ok := c.servers.(interface{ BlamePool(error) error }); ok {
		return node.BlamePool(err)
	}
	return err
}

func (c *core) close() {
	wasOpen := c.gate.Close()
	c.gate.Wait() // first, so that a subscription can finish its handshake
	if wasOpen {
		c.servers.Close()
	}
}

// grant is the State of a lease.
type grant struct {
	owner    *core
	claim    *redlock.Claim // nil for a Backend
	shared   bool           // it is a reader
	inDoubt  bool           // a copy of the request may still be in flight
	released atomic.Bool    // a Release has succeeded

	forgotten atomic.Bool // the server has lost it with its data
}

func (c *core) grantOf(lease locker.Lease) (*grant, error) {
	if g, ok := lease.State.(*grant); ok && g.owner == c {
		return g, nil
	}
	return nil, errors.New("the lease was granted by another Locker")
}
