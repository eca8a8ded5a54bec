// Package redlock implements locks that a majority of independent servers grant.
//
// Each server stores its vote as an ordinary lock. A client proposes a token with its request, and
// a server accepts only tokens greater than all it has accepted before. A grant needs a majority
// with the same token. Any two majorities share a server, so tokens increase whatever the clocks
// say. model_test.go simulates these rules.
package redlock

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/redisbackend/internal/notify"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/topology"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// minQuarantine catches a mistaken unit, which would let a server vote again right after a restart.
const minQuarantine = time.Second

// Options are the settings of a Group.
type Options struct {
	Store      *script.Store
	Quarantine time.Duration
	Durable    bool
	Logger     *slog.Logger
}

// Group is a set of voting servers.
type Group struct {
	Options
	servers []*server
	quorum  int
	gate    *backend.Gate
	clock   clock.Clock
	warned  atomic.Bool // the current quarantine was logged

	mu       sync.Mutex
	proposed script.Time // the latest proposal
}

type server struct {
	*transport.Node
	index int
	hub   *notify.Hub
	time  atomic.Pointer[reading]
	runID string // guarded by Group.mu
}

// reading is what a server's clock showed shortly before a local time.
type reading struct {
	server script.Time
	local  clock.Reading
}

// New returns a Group whose background work ends when gate closes. It connects on demand.
func New(gate *backend.Gate, configs []transport.Config, opts Options) (*Group, error) {
	if opts.Quarantine < minQuarantine {
		return nil, fmt.Errorf("quarantine %v is too short: it must be at least %v and exceed every TTL",
			opts.Quarantine, minQuarantine)
	}
	if err := checkServers(configs); err != nil {
		return nil, err
	}
	g := &Group{Options: opts, quorum: len(configs)/2 + 1, gate: gate, clock: clock.System()}
	for i, cfg := range configs {
		s := &server{index: i}
		cfg.Ordered = true // a request that overtakes a release finds the vote taken
		cfg.Check = func(ctx context.Context, conn *redis.Client) error { return g.mark(ctx, s, conn) }
		s.Node = transport.Dial(cfg)
		s.hub = notify.NewHub(gate, s, g.Store.Channel(), notify.Checks{
			IsLost: func(ctx context.Context, lease locker.Lease) (bool, error) {
				return g.isLost(ctx, s, lease.Key, lease.ID)
			},
		})
		g.servers = append(g.servers, s)
	}
	return g, nil
}

func checkServers(configs []transport.Config) error {
	switch n := len(configs); {
	case n == 1:
		return errors.New("need 3, 5 or 7 servers; for one server, write redis://")
	case n%2 == 0 || n > 7:
		return fmt.Errorf("need 3, 5 or 7 servers, not %d", n)
	}
	seen := make(map[string]bool)
	for _, cfg := range configs {
		switch addr := cfg.Redis.Addr; {
		case addr == topology.FailoverAddr:
			return errors.New("a failover client cannot vote: pass clients of fixed servers")
		case seen[addr]:
			return fmt.Errorf("the server %s is named twice", addr)
		default:
			seen[addr] = true
		}
	}
	return nil
}

// mark runs first on every connection. It starts the quarantine of a server that has restarted.
func (g *Group) mark(ctx context.Context, s *server, conn *redis.Client) error {
	reply, err := transport.Eval(ctx, conn, g.Store.Mark(g.Durable))
	if err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, other := range g.servers {
		if other != s && other.runID == reply.ID {
			return fmt.Errorf("two addresses lead to the same server: %s and %s", other.Addr, s.Addr)
		}
	}
	s.runID = reply.ID
	g.observe(s, reply.Now)
	return nil
}

func (g *Group) observe(s *server, now script.Time) { s.time.Store(&reading{now, g.clock.Now()}) }

// timeAt returns a lower bound of a server's clock. It counts a suspend of this machine.
func (g *Group) timeAt(s *server) (_ script.Time, known bool) {
	r := s.time.Load()
	if r == nil {
		return 0, false
	}
	elapsed := g.clock.Now().Since(r.local.Mono, r.local)
	return r.server.Add(elapsed), true
}

// propose returns the median of the servers' clocks, or more if that was proposed before.
func (g *Group) propose() script.Time {
	var times []script.Time
	for _, s := range g.servers {
		if t, known := g.timeAt(s); known {
			times = append(times, t)
		}
	}
	slices.Sort(times)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.proposed++
	if len(times) > 0 {
		median := times[(len(times)-1)/2]
		g.proposed = max(g.proposed, median)
	}
	return g.proposed
}

// checkTTL refuses a lease that could outlast the quarantine of a server that has lost it.
func (g *Group) checkTTL(ttl time.Duration) error {
	if least := ttl + ttl/10; least > g.Quarantine {
		return fmt.Errorf("%w: a TTL of %v needs quarantine=%v or more, on every client of these servers",
			errors.ErrUnsupported, ttl, least)
	}
	return nil
}

// Primaries returns all servers.
func (g *Group) Primaries(context.Context) (nodes []*transport.Node, _ error) {
	for _, s := range g.servers {
		nodes = append(nodes, s.Node)
	}
	return nodes, nil
}

// Close closes the connections.
func (g *Group) Close() {
	for _, s := range g.servers {
		s.Close()
	}
}
