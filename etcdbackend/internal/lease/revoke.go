package lease

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker/etcdbackend/internal/rpc"
)

const (
	// maxRevokers limits the background revocations in flight. It is half of their lane, which
	// leaves the rest to withdrawals.
	maxRevokers = 16
	// maxBacklog limits the empty leases that wait for a revoker. Any others are left to expire.
	maxBacklog = 1 << 14
)

// backlog holds the leases that are to be revoked in the background.
type backlog struct {
	mu       sync.Mutex
	used     []discarded // may have a key, and so hold up a lock
	empty    []discarded
	revokers int
}

type discarded struct {
	*Lease
	at time.Time
}

// Revoke ends l. When it returns nil, the lease's keys are gone and no write can attach another.
func (p *Pool) Revoke(ctx context.Context, l *Lease) error {
	l.revoked.Store(true)
	err := rpc.Do(ctx, p.conn.Revocations, func(ctx context.Context) (*pb.LeaseRevokeResponse, error) {
		resp, err := p.client.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: int64(l.ID)})
		return resp, p.conn.Verify(resp.GetHeader(), err)
	}).Err
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return p.conn.Mixed() // an error does not say which cluster it comes from
	}
	return err
}

// Discard revokes l in the background. If that fails, the lease expires.
func (p *Pool) Discard(l *Lease) { p.discard(l, true) }

// emptyPatience stands in for the TTL of a lease in DiscardEmpty, and limits its time in the backlog.
const emptyPatience = time.Minute

// DiscardEmpty is Discard for a lease that any client has granted, and that has no key any more.
func (p *Pool) DiscardEmpty(id clientv3.LeaseID) {
	p.discard(&Lease{ID: id, TTL: emptyPatience}, false)
}

// discard adds l to the backlog; used means that it may have a key. Even an empty lease is worth
// revoking: etcd expires only 1,000 leases a second, and those of dead holders would wait behind it.
func (p *Pool) discard(l *Lease, used bool) {
	l.revoked.Store(true)
	alreadyQueued := l.queued.Swap(true)
	if alreadyQueued {
		return
	}
	b := &p.backlog
	b.mu.Lock()
	defer b.mu.Unlock()
	if used {
		b.used = append(b.used, discarded{l, time.Now()})
	} else if len(b.empty) < maxBacklog {
		b.empty = append(b.empty, discarded{l, time.Now()})
	}
	if b.revokers < maxRevokers {
		b.revokers++
		p.background.Go(p.revokeBacklog)
	}
}

func (p *Pool) revokeBacklog() {
	for {
		l := p.backlog.next()
		if l.Lease == nil {
			return
		}
		// After two TTLs the lease has expired, even if an election has restarted it.
		expired := time.Since(l.at) >= 2*l.TTL
		if !expired && p.ctx.Err() == nil {
			err := p.Revoke(p.ctx, l.Lease)
			if err == nil {
				p.revocations.Add(1)
			}
		}
		l.queued.Store(false)
	}
}

// next returns the most urgent lease. If there is none, the revoker must stop.
func (b *backlog) next() (l discarded) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case len(b.used) > 0:
		l = b.used[0]
		b.used = b.used[1:]
	case len(b.empty) > 0:
		l = b.empty[0]
		b.empty = b.empty[1:]
	default: // let go of the arrays
		b.used = nil
		b.empty = nil
		b.revokers--
	}
	return l
}
