package faultnet

import (
	"context"

	"github.com/locker/locker"
)

// BatchLimit returns the size of the batches that a Client would send to l, or 0 if it would send
// none. The suite's wrappers forward it, so that a backend is tested as it runs in production.
func BatchLimit(l locker.Locker) int {
	if batcher, ok := locker.As[locker.BatchExtender](l); ok {
		return batcher.BatchLimit(l)
	}
	return 0
}

// ExtendBatch sends a batch to l, whose BatchLimit must be positive.
func ExtendBatch(ctx context.Context, l locker.Locker, leases []locker.Lease) []locker.ExtendResult {
	batcher, _ := locker.As[locker.BatchExtender](l)
	return batcher.ExtendBatch(ctx, leases)
}

func (w *wrapped) BatchLimit(l locker.Locker) int {
	if l != w {
		return 0
	}
	return BatchLimit(w.Locker)
}

// ExtendBatch sends the batch as one request.
func (w *wrapped) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	if len(leases) == 0 {
		return nil
	}
	// The results travel in the State of one lease. The call moves its Start back by the time that
	// the request was under way.
	var origin locker.Lease
	first := leases[0]
	reply, err := w.call(ctx, "extend", first.Key, first.ID, func(ctx context.Context, _ bool) (locker.Lease, error) {
		return locker.Lease{Key: first.Key, ID: first.ID, State: ExtendBatch(ctx, w.Locker, leases)}, nil
	})
	if err != nil {
		results := make([]locker.ExtendResult, len(leases))
		for i, lease := range leases {
			results[i] = locker.ExtendResult{Lease: lease, Err: err}
		}
		return results
	}
	results, _ := reply.State.([]locker.ExtendResult)
	for i := range results {
		if lease := &results[i].Lease; results[i].Err == nil {
			lease.Start = lease.Start.Add(reply.Start.Sub(origin.Start))
		}
	}
	return results
}
