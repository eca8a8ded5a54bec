package topology

import (
	"context"

	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// Outlast runs a call whose caller may not retry. In a cluster, it repeats the call for up to
// transport.Timeout while a replica takes over.
func Outlast(ctx context.Context, r Router, call func() error) error {
	if _, isCluster := r.(*cluster); !isCluster {
		return call()
	}
	ctx, cancel := context.WithTimeout(ctx, transport.Timeout)
	defer cancel()
	for {
		err := call()
		if !transport.FailoverMayHelp(err) || outage.Known(ctx) {
			return err
		}
		// The layout is reloaded at most once per minRefresh, so repeat no more often than that.
		if !pace.Sleep(ctx, pace.Between(minRefresh, 2*minRefresh)) {
			return err
		}
	}
}
