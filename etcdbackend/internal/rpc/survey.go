package rpc

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"
)

// minorityWait is how long Survey waits for the other endpoints once a majority has replied. On a
// slow network it waits as long again as the majority took.
const minorityWait = 100 * time.Millisecond

var errMixed = errors.New("the endpoints belong to different etcd clusters, which would grant " +
	"the same lock twice; compare them with etcdctl endpoint status -w json")

// identity is an endpoint's cluster ID, or 0 if it has not told it.
type identity struct {
	endpoint string
	cluster  uint64
}

// Survey asks every endpoint for its cluster ID, and fails if one differs. It returns the endpoints
// that have not told theirs.
//
// It does not wait long for a minority. The majority decides which cluster is used, and a later
// reply from another one makes [Conn.Mixed] fail.
func (c *Conn) Survey(ctx context.Context) (unknown []string, _ error) {
	endpoints := slices.Compact(slices.Sorted(slices.Values(c.client.Endpoints())))
	if len(endpoints) <= 1 { // Verify sees all there is to see
		return nil, nil
	}
	began, identities := time.Now(), c.identifyAll(endpoints)
	limit := surveyTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2) // a silent endpoint must not use up the caller's time
	}
	timer := time.NewTimer(limit)
	defer timer.Stop()

	known := make(map[string]uint64)
collect:
	for range endpoints {
		select {
		case id := <-identities:
			if id.cluster == 0 {
				continue
			}
			known[id.endpoint] = id.cluster
			if took := time.Since(began); len(known) == len(endpoints)/2+1 {
				timer.Reset(min(max(minorityWait, took), limit-took))
			}
		case <-timer.C:
			break collect
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	if !c.agree(slices.Collect(maps.Values(known))) {
		return nil, errMixed
	}
	return slices.DeleteFunc(endpoints, func(endpoint string) bool { return known[endpoint] != 0 }), nil
}

// identifyAll asks the endpoints in the background, and delivers one identity for each.
func (c *Conn) identifyAll(endpoints []string) <-chan identity {
	identities := make(chan identity, len(endpoints))
	for _, endpoint := range endpoints {
		c.gate.Go(func(ctx context.Context) {
			ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
			defer cancel()
			cluster := c.identify(ctx, endpoint).GetClusterId()
			if !c.sameCluster(cluster) {
				c.noteOtherCluster()
			}
			identities <- identity{endpoint, cluster}
		})
	}
	return identities
}
