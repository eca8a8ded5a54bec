package topology

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

const (
	maxRedirects           = 8 // before a call pauses and starts over
	minBackoff, maxBackoff = 5 * time.Millisecond, 100 * time.Millisecond
)

// SlotsFunc is the application's replacement for CLUSTER SLOTS.
type SlotsFunc = func(context.Context) ([]redis.ClusterSlot, error)

// cluster is a Router for a Redis Cluster.
//
// It does not use redis.ClusterClient, which cannot keep WAIT on the connection of a redirected
// write, makes a pipeline wait for its slowest node, and trusts any server at a known address.
type cluster struct {
	cfg      transport.Config
	seeds    []*transport.Node // for discovery only
	custom   SlotsFunc         // may be nil
	replicas int
	gate     *backend.Gate
	refresh  refresher
	layout   atomic.Pointer[layout] // written under mu

	mu      sync.Mutex
	members map[string]*member // by address
}

type member struct {
	*transport.Node
	used time.Time
}

// OpenCluster returns a Router for the cluster that the seeds belong to.
func OpenCluster(ctx context.Context, cfg transport.Config, seeds []string, custom SlotsFunc) (Router, error) {
	if len(seeds) == 0 && custom == nil {
		return nil, errors.New("the client names no servers")
	}
	c := &cluster{
		cfg: cfg, seeds: dialAll(cfg, seeds), custom: custom,
		gate: backend.NewGate(), refresh: make(refresher, 1), members: make(map[string]*member),
	}
	if custom == nil {
		c.cfg = cfg.OnConnect(c.checkMember)
	}
	c.layout.Store(&layout{})
	primaries, err := c.Primaries(ctx)
	if err != nil {
		c.Close()
		return nil, err
	}
	c.replicas = countReplicas(ctx, primaries)
	c.refresh.start(c.gate, c.reload)
	return c, nil
}

// node returns the member at addr.
func (c *cluster) node(addr string) *transport.Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.members[addr]
	if m == nil {
		m = &member{Node: transport.Dial(c.cfg.At(addr))}
		c.members[addr] = m
		if c.gate.Context().Err() != nil {
			m.Close()
		}
	}
	m.used = time.Now()
	return m.Node
}

func (c *cluster) nodes(addrs []string) (nodes []*transport.Node) {
	for _, addr := range addrs {
		nodes = append(nodes, c.node(addr))
	}
	return nodes
}

// Do retries for a few seconds while the key's slot is migrating or failing over.
func (c *cluster) Do(ctx context.Context, call script.Call) (transport.Result, error) {
	giveUp := time.Now().Add(transport.DefaultTimeout)
	if deadline, ok := ctx.Deadline(); ok && deadline.Before(giveUp) {
		giveUp = deadline
	}
	stray := false
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		res, err := c.route(ctx, call)
		stray = stray || res.Stray
		res.Stray = stray
		retry := errors.Is(err, locker.ErrUnavailable) && !errors.Is(err, transport.ErrReplicas)
		if !retry || time.Until(giveUp) < 2*backoff || !transport.Sleep(ctx, transport.Jitter(backoff)) {
			return res, err
		}
	}
}

// route sends a call to its slot's owner and follows redirects.
func (c *cluster) route(ctx context.Context, call script.Call) (transport.Result, error) {
	addr, stray := c.layout.Load().owner(Slot(call.Keys[0])), false
	for range maxRedirects {
		res, err := c.refresh.do(ctx, c.node(addr), call)
		stray = stray || res.Stray
		switch {
		case len(call.Keys) > 1 && transport.HasCode(err, "ASK ", "TRYAGAIN"):
			// The state alone decides which node serves the lock, so ask the same node again.
			// Redis 6.2 replies ASK if any key is missing, even while it has the state.
			call = call.StateOnly()
		case transport.HasCode(err, "ASK "):
			addr, call.Asking = redirectTarget(err, addr), true
		case transport.HasCode(err, "MOVED "):
			addr, call.Asking = redirectTarget(err, addr), false
			c.refresh.request()
		default:
			res.Stray = stray
			return res, err
		}
	}
	return transport.Result{Stray: stray}, backend.Unavailable(errors.New("too many cluster redirects"))
}

// Subscribe uses any primary, because a cluster forwards messages to all nodes.
func (c *cluster) Subscribe(ctx context.Context, channel string) *redis.PubSub {
	return c.node(c.layout.Load().owner(rand.N(slotCount))).Subscribe(ctx, channel)
}

func (c *cluster) Primaries(ctx context.Context) ([]*transport.Node, error) {
	if err := c.reload(ctx); err != nil {
		return nil, err
	}
	return c.nodes(c.layout.Load().primaries), nil
}

func (c *cluster) Failover() Failover { return Failover{Automatic: true, Candidates: c.replicas} }

func (c *cluster) Close() {
	c.gate.Close()
	c.gate.Wait()
	for _, n := range c.seeds {
		n.Close()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.members {
		m.Close()
	}
}
