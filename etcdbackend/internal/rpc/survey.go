package rpc

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"
)

const (
	// minorityWait is how long Survey waits for the other endpoints once a majority has replied.
	minorityWait = 100 * time.Millisecond
	// halfWait is the same once half have replied. It is longer, because another process could
	// hear first from the other half.
	halfWait = 400 * time.Millisecond
)

// waitForOthers returns how long to wait for the remaining endpoints, given how many have replied
// and how long that took.
func waitForOthers(replied, endpoints int, took time.Duration) time.Duration {
	switch {
	case 2*replied > endpoints:
		return max(minorityWait, took)
	case 2*replied == endpoints:
		return max(halfWait, took)
	}
	return surveyTimeout
}

// ErrMixed is a mistake in the list of endpoints.
var ErrMixed = errors.New("the endpoints belong to different etcd clusters, which would grant " +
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
			took := time.Since(began)
			wait := waitForOthers(len(known), len(endpoints), took)
			timer.Reset(min(wait, limit-took))
		case <-timer.C:
			break collect
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	if !c.agree(slices.Collect(maps.Values(known))) {
		return nil, ErrMixed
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
