package topology

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

const maxRedirects = 8

var errRedirects = backend.Unavailable(errors.New("too many cluster redirects"))

// HashSlotsFunc is the application's replacement for CLUSTER SLOTS.
type HashSlotsFunc = func(context.Context) ([]redis.ClusterSlot, error)

// cluster is a Router for a Redis Cluster.
//
// It does not use redis.ClusterClient, which routes WAIT separately from the write that it should
// confirm, makes a Pipeline wait for its slowest node, and trusts any server at a known address.
type cluster struct {
	cfg      transport.Config
	seeds    []*transport.Node // for discovery only
	custom   HashSlotsFunc     // may be nil
	replicas int
	gate     *backend.Gate
	refresh  refresher
	witness  *witness
	layout   atomic.Pointer[layout] // written under mu

	mu      sync.Mutex
	members map[string]*member // by address
}

type member struct {
	*transport.Node
	used time.Time
}

// OpenCluster returns a Router for the cluster that the seeds belong to.
func OpenCluster(ctx context.Context, cfg transport.Config, seeds []string, custom HashSlotsFunc) (Router, error) {
	if len(seeds) == 0 && custom == nil {
		return nil, errors.New("the client names no servers")
	}
	c := &cluster{
		cfg: cfg, seeds: dialAll(cfg, seeds), custom: custom,
		gate: backend.NewGate(), refresh: make(refresher, 1), members: make(map[string]*member),
	}
	if custom == nil {
		c.cfg.Check = c.checkMember
	}
	c.witness = newWitness(c.gate, "the cluster's primaries", c.askPrimaries)
	if custom != nil {
		c.witness = newWitness(c.gate, "the client's sources of hash slots", c.askApplication)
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

func (c *cluster) Owner(key string) string { return c.layout.Load().owner(Slot(key)) }

func (c *cluster) MarkerSuffix(addr string) string { return c.layout.Load().markerSuffixes()[addr] }

// hop is a call on its way to the node that has its key.
type hop struct {
	index   int // of the call and its result
	call    script.Call
	node    *transport.Node
	request *transport.Request
	rivaled bool // the node has a replica that may have replaced it
}

// start sends h to its node.
func (c *cluster) start(ctx context.Context, h *hop) {
	replicas := c.layout.Load().replicasOf(h.node.Addr)
	h.rivaled = replicas > 0
	h.call.Confirmation = script.Confirmation{}
	if h.rivaled {
		h.call.Confirmation = c.witness.plan(h.node.Addr, replicas)
	}
	h.request = &h.node.Start(ctx, h.call)[0]
}

func (c *cluster) Do(ctx context.Context, calls ...script.Call) []transport.Result {
	results, hops := make([]transport.Result, len(calls)), make([]hop, len(calls))
	for i, call := range calls {
		hops[i] = hop{index: i, call: call, node: c.node(c.Owner(call.Keys[0]))}
	}
	for range maxRedirects {
		for i := range hops {
			c.start(ctx, &hops[i])
		}
		redirected := hops[:0]
		for _, h := range hops {
			res := h.request.Wait()
			if h.rivaled {
				c.witness.verify(ctx, h.node.Addr, &res)
			}
			res.InDoubt = res.InDoubt || results[h.index].InDoubt
			if c.redirect(&h, res.Err) {
				redirected = append(redirected, h)
				res.Err = errRedirects // the result if it has no hops left
			} else {
				c.refresh.check(h.node, res)
			}
			results[h.index] = res
		}
		hops = redirected
	}
	return results
}

// redirect reports whether err is a redirect, and changes h to follow it.
func (c *cluster) redirect(h *hop, err error) bool {
	if len(h.call.Keys) > 1 && transport.HasCode(err, "ASK ", "TRYAGAIN") {
		// The state alone decides which node serves the lock, so ask the same node again.
		// Redis 6.2 replies ASK if any key is missing, even while it has the state.
		h.call = h.call.StateOnly()
	} else if addr, ok := redis.IsAskError(err); ok {
		h.node = c.node(nodeAddr(addr, h.node.Addr))
		h.call.Asking = true
	} else if addr, ok := redis.IsMovedError(err); ok {
		h.node = c.node(nodeAddr(addr, h.node.Addr))
		h.call.Asking = false
		c.refresh.request()
	} else {
		return false
	}
	return true
}

// Subscribe uses any primary, because a cluster forwards messages to all nodes.
func (c *cluster) Subscribe(ctx context.Context, channel string) (transport.Subscription, error) {
	return c.node(c.layout.Load().owner(rand.N(hashSlotCount))).Subscribe(ctx, channel)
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
