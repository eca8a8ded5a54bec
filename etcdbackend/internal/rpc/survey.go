package rpc

import (
	"context"
	"errors"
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
	failed   bool // it has refused, or was silent for all of surveyTimeout
}

// Survey asks every endpoint for its cluster ID, and fails if one differs.
//
// It does not wait long for a minority. The majority decides which cluster is used, and a later
// reply from another one makes [Conn.Mixed] fail.
//
// If endpoints fail, it calls report once. That can be after Survey has returned, because an endpoint
// that is later than the others may only be busy or far away. One that Close cuts short has not failed.
func (c *Conn) Survey(ctx context.Context, report func(failed []string)) error {
	endpoints := slices.Compact(slices.Sorted(slices.Values(c.client.Endpoints())))
	if len(endpoints) <= 1 { // Verify sees all there is to see
		return nil
	}
	began, identities := time.Now(), c.identifyAll(endpoints)
	limit := surveyTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2) // a silent endpoint must not use up the caller's time
	}
	timer := time.NewTimer(limit)
	defer timer.Stop()

	var results []identity
	var clusters []uint64
collect:
	for range endpoints {
		select {
		case id := <-identities:
			results = append(results, id)
			if id.cluster == 0 {
				continue
			}
			clusters = append(clusters, id.cluster)
			took := time.Since(began)
			wait := waitForOthers(len(clusters), len(endpoints), took)
			timer.Reset(min(wait, limit-took))
		case <-timer.C:
			break collect
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if !c.agree(clusters) {
		return ErrMixed
	}
	if len(results) == len(endpoints) {
		reportFailures(results, report)
		return nil
	}
	c.gate.Go(func(context.Context) { // Close ends the requests that this waits for
		for len(results) < len(endpoints) {
			results = append(results, <-identities)
		}
		reportFailures(results, report)
	})
	return nil
}

func reportFailures(results []identity, report func(failed []string)) {
	var failed []string
	for _, id := range results {
		if id.failed {
			failed = append(failed, id.endpoint)
		}
	}
	if len(failed) > 0 {
		slices.Sort(failed)
		report(failed)
	}
}

// identifyAll asks the endpoints in the background, and delivers one identity for each.
func (c *Conn) identifyAll(endpoints []string) <-chan identity {
	identities := make(chan identity, len(endpoints))
	for _, endpoint := range endpoints {
		c.gate.Go(func(lifetime context.Context) {
			ctx, cancel := context.WithTimeout(lifetime, surveyTimeout)
			defer cancel()
			cluster := c.identify(ctx, endpoint).GetClusterId()
			if !c.sameCluster(cluster) {
				c.noteOtherCluster()
			}
			closed := lifetime.Err() != nil
			identities <- identity{endpoint: endpoint, cluster: cluster, failed: cluster == 0 && !closed}
		})
	}
	return identities
}
