package topology

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// surveySize is how many members are asked for the layout at a time.
const surveySize = 3

var errForeignNode = backend.Unavailable(errors.New("the server no longer belongs to this cluster"))

// checkMember refuses a connection to an address that another cluster has taken over.
func (c *cluster) checkMember(ctx context.Context, conn *redis.Client) error {
	theirs, err := readLayout(ctx, conn.Pipeline(), "")
	if err == nil && !theirs.sameCluster(c.layout.Load()) {
		return errForeignNode
	}
	return err
}

func (c *cluster) reload(ctx context.Context) error {
	known := c.layout.Load()
	found, err := c.discover(ctx, known)
	if err != nil {
		return err
	}
	c.adopt(known, found)
	if found.down {
		return backend.Unavailable(errors.New("the cluster is down (cluster_state:fail)"))
	}
	return nil
}

// discover asks the known members for the layout. It falls back to the seeds only if no member has
// a current one.
func (c *cluster) discover(ctx context.Context, known *layout) (*layout, error) {
	if c.custom != nil {
		hashSlots, err := c.custom(ctx)
		if err != nil {
			return nil, transport.Explain(err)
		}
		return newLayout(hashSlots)
	}
	survey := transport.Survey[*layout]{
		Need:   1,
		Enough: func(found []*layout) bool { return len(found) > surveySize/2 },
		Ask: func(ctx context.Context, n *transport.Node) (*layout, error) {
			found, err := askLayout(ctx, n)
			if err == nil && !found.succeeds(known) {
				err = errForeignNode
			}
			return found, err
		},
	}
	addrs := slices.Clone(known.addrs)
	rand.Shuffle(len(addrs), reflect.Swapper(addrs))
	for some := range slices.Chunk(addrs, surveySize) {
		if found, _ := survey.Run(ctx, c.nodes(some)); len(found) > 0 {
			return newest(found), nil
		}
	}
	found, errs := transport.Survey[*layout]{
		Ask: askLayout, Need: 1,
		Enough: func(found []*layout) bool {
			return len(known.hashSlots) == 0 && len(largestGroup(found)) > len(c.seeds)/2
		},
	}.Run(ctx, c.seeds)
	if len(found) == 0 {
		return nil, fmt.Errorf("cannot read the cluster's slots: %w", transport.Join(errs))
	}
	return choose(known, found, len(c.seeds))
}

// choose picks a layout from the replies of some of the seeds.
func choose(known *layout, found []*layout, seeds int) (*layout, error) {
	group := largestGroup(found)
	best := newest(group)
	firstLayout := len(known.hashSlots) == 0
	rebuilt := !best.sameCluster(known) && len(group) > seeds/2
	unanimous := seeds > 1 && len(group) == seeds
	restored := unanimous && !best.down // with lower epochs
	switch {
	case len(group) <= len(found)/2:
		return nil, errors.New("the given servers belong to different clusters")
	case firstLayout, best.succeeds(known), rebuilt, restored:
		return best, nil
	}
	return nil, backend.Unavailable(errors.New("no reachable server has the cluster's current hash slots"))
}

// largestGroup returns the layouts of the cluster that most of found describe.
func largestGroup(found []*layout) (largest []*layout) {
	for _, one := range found {
		group := slices.DeleteFunc(slices.Clone(found), func(l *layout) bool { return !l.sameCluster(one) })
		if len(group) > len(largest) {
			largest = group
		}
	}
	return largest
}

func newest(found []*layout) *layout {
	best := found[0]
	for _, l := range found {
		winsTie := l.epoch == best.epoch && best.down
		if l.epoch > best.epoch || winsTie {
			best = l
		}
	}
	return best
}

// adopt replaces the known layout and disconnects from the nodes that have left.
func (c *cluster) adopt(known, found *layout) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if current := c.layout.Load(); current != known && !found.succeeds(current) {
		return // a concurrent reload found a newer one
	}
	c.layout.Store(found)
	for addr, m := range c.members {
		// A node that imports its first hash slot is in no layout yet.
		importing := !slices.Contains(known.addrs, addr) && time.Since(m.used) < maxRefresh
		if !slices.Contains(found.addrs, addr) && !importing {
			delete(c.members, addr)
			m.Abort()
		}
	}
}

func askLayout(ctx context.Context, n *transport.Node) (*layout, error) {
	return transport.Query(ctx, n, func(ctx context.Context, client redis.UniversalClient) (*layout, error) {
		return readLayout(ctx, client.Pipeline(), n.Addr)
	})
}

// countReplicas returns the most replicas that a primary has, or 0 if that is unknown.
func countReplicas(ctx context.Context, primaries []*transport.Node) int {
	replies, _ := transport.Survey[string]{
		Enough: func([]string) bool { return true },
		Ask:    askNodes,
	}.Run(ctx, primaries[:min(len(primaries), surveySize)])
	if len(replies) == 0 {
		return 0
	}
	return mostReplicas(replies[0])
}

// mostReplicas reads CLUSTER NODES, which unlike CLUSTER SLOTS includes replicas that are down.
func mostReplicas(nodes string) (most int) {
	byPrimary := make(map[string]int)
	for line := range strings.Lines(nodes) {
		var id, addr, flags, primary string
		if _, err := fmt.Sscan(line, &id, &addr, &flags, &primary); err == nil && strings.Contains(flags, "slave") {
			byPrimary[primary]++
			most = max(most, byPrimary[primary])
		}
	}
	return most
}
