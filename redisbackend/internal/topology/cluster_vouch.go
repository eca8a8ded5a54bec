package topology

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/redisbackend/internal/transport"
)

// askPrimaries vouches for each primary that most primaries see as healthy. A failover needs the votes
// of most. It is the [witness]'s ask.
func (c *cluster) askPrimaries(ctx context.Context) error {
	l := c.layout.Load()
	began := time.Now()
	majority := len(l.primaries)/2 + 1
	vouchedBy := func(views [][]string) (addrs []string) {
		votes := make(map[string]int) // by node ID
		for _, id := range slices.Concat(views...) {
			votes[id]++
		}
		for _, addr := range l.primaries {
			if votes[l.shards[addr][0].ID] >= majority {
				addrs = append(addrs, addr)
			}
		}
		return addrs
	}
	views, errs := transport.Survey[[]string]{
		Need:   majority,
		Enough: func(views [][]string) bool { return len(vouchedBy(views)) == len(l.primaries) },
		Ask: func(ctx context.Context, n *transport.Node) ([]string, error) {
			nodes, err := askNodes(ctx, n)
			return healthyPrimaries(nodes), err
		},
	}.Run(ctx, c.nodes(l.primaries))
	for _, addr := range vouchedBy(views) {
		c.witness.vouch(addr, began.Add(vouchTime))
	}
	if len(views) < majority {
		return transport.Join(errs)
	}
	return nil
}

// askApplication vouches for the primaries that the application's function names. Its servers may be no
// cluster. In a client from redis.NewFailoverClusterClient, that function asks a Sentinel.
func (c *cluster) askApplication(ctx context.Context) error {
	began := time.Now()
	l, err := c.discover(ctx, c.layout.Load())
	if err != nil {
		return err
	}
	for _, addr := range l.primaries {
		c.witness.vouch(addr, began.Add(vouchTime))
	}
	return nil
}

func askNodes(ctx context.Context, n *transport.Node) (string, error) {
	return transport.Query(ctx, n, func(ctx context.Context, client redis.UniversalClient) (string, error) {
		return client.ClusterNodes(ctx).Result()
	})
}

// healthyPrimaries returns the IDs in a reply to CLUSTER NODES that have hash slots, and are not
// suspected of a failure.
func healthyPrimaries(nodes string) (ids []string) {
	// A line has the ID, address, flags, primary, ping, pong, epoch and link, and then the hash slots.
	const idField, flagsField, firstSlotField = 0, 2, 8
	for line := range strings.Lines(nodes) {
		fields := strings.Fields(line)
		if len(fields) <= firstSlotField {
			continue
		}
		flags := strings.Split(fields[flagsField], ",")
		suspected := slices.Contains(flags, "fail?") || slices.Contains(flags, "fail")
		if slices.Contains(flags, "master") && !suspected {
			ids = append(ids, fields[idField])
		}
	}
	return ids
}
