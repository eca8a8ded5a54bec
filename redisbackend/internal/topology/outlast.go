package topology

import (
	"context"
	"errors"

	"github.com/locker/locker"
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
		failover := errors.Is(err, locker.ErrUnavailable) && !errors.Is(err, transport.ErrReplicas) && !transport.IsFull(err)
		if !failover || !transport.Sleep(ctx, transport.Jitter(2*minRefresh)) {
			return err
		}
	}
}
