package redisbackend

import (
	"context"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/hint"
	"github.com/locker/locker/redisbackend/internal/script"
)

var _ hint.LossWitness = (*grant)(nil)

// ServerLostData implements [hint.LossWitness].
func (g *grant) ServerLostData() bool { return g.forgotten.Load() }

// noteLoss records what a reply without the lease says about the reason. The reply has the key's last
// token. A server keeps that after a Break or an expiry, so an older one shows that it has lost the grant.
func noteLoss(lease locker.Lease, reply script.Reply) {
	if g, ok := lease.State.(*grant); ok && reply.Token < lease.Token {
		g.forgotten.Store(true)
	}
}

// isLost is the hub's check of a held lock.
func (b *Backend) isLost(ctx context.Context, lease locker.Lease) (bool, error) {
	res, err := b.do(ctx, b.core.store.InspectFor(lease.Key, lease.ID).At(script.CleanUp))
	if err != nil || res.ID == lease.ID {
		return false, err
	}
	noteLoss(lease, res.Reply)
	return true, nil
}
