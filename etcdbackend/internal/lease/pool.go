package lease

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker/etcdbackend/internal/keepalive"
	"github.com/locker/locker/etcdbackend/internal/rpc"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/clock"
)

const (
	// maxIdle is the number of unused leases that a Pool keeps.
	maxIdle = 64
	// closeTimeout is how long Close waits for revocations. Leases that remain expire.
	closeTimeout = 500 * time.Millisecond
)

// Pool hands out leases. It does not renew the idle ones.
type Pool struct {
	client     pb.LeaseClient
	conn       *rpc.Conn
	keepalives *keepalive.Sender
	clock      clock.Clock

	ctx        context.Context // bounds background grants and revocations, which outlive the gate
	cancel     context.CancelFunc
	background sync.WaitGroup

	mu     sync.Mutex
	idle   []*Lease // most recently used last
	closed bool
}

// NewPool returns an empty Pool whose keepalives stop when gate closes.
func NewPool(client pb.LeaseClient, conn *rpc.Conn, gate *backend.Gate, clk clock.Clock) *Pool {
	p := &Pool{client: client, conn: conn, keepalives: keepalive.NewSender(client, gate), clock: clk}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

// MinTTL asks the server for the shortest TTL that it grants.
func (p *Pool) MinTTL(ctx context.Context) (time.Duration, error) {
	l, err := p.Grant(ctx, time.Second)
	if err != nil {
		return 0, err
	}
	p.Discard(l)
	return l.reported, nil
}

// Get returns an idle lease or a new one. The TTL must be whole seconds.
func (p *Pool) Get(ctx context.Context, ttl time.Duration) (*Lease, error) {
	if l := p.takeIdle(ttl); l != nil {
		return l, nil
	}
	return p.Grant(ctx, ttl)
}

func (p *Pool) takeIdle(ttl time.Duration) *Lease {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, l := range slices.Backward(p.idle) {
		if l.TTL != ttl {
			continue
		}
		p.idle = slices.Delete(p.idle, i, i+1)
		if l.reusable() {
			return l
		}
		p.Discard(l)
	}
	return nil
}

// Put keeps l for reuse. No key may be attached to it, now or by a write that is still in flight.
func (p *Pool) Put(l *Lease) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || l.revoked.Load() {
		p.Discard(l)
		return
	}
	if len(p.idle) == maxIdle {
		p.Discard(p.idle[0])
		p.idle = slices.Delete(p.idle, 0, 1)
	}
	p.idle = append(p.idle, l)
}

// Grant returns a new lease. If ctx ends first, the grant continues and its lease joins the pool,
// because the server may apply a canceled grant and that lease could not be revoked.
func (p *Pool) Grant(ctx context.Context, ttl time.Duration) (*Lease, error) {
	return rpc.Do(ctx, p.conn, func(ctx context.Context) (*Lease, error) {
		results := make(chan grantResult)
		p.background.Go(func() {
			l, err := p.grant(ttl)
			select {
			case results <- grantResult{l, err}:
			case <-ctx.Done():
				if err == nil {
					p.Put(l)
				}
			}
		})
		select {
		case r := <-results:
			return r.lease, r.err
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	})
}

type grantResult struct {
	lease *Lease
	err   error
}

// grant sends one grant. The server picks the ID, so a delayed copy cannot revive a revoked lease.
// If the reply is lost, an empty lease is left to expire.
func (p *Pool) grant(ttl time.Duration) (*Lease, error) {
	ctx, cancel := context.WithTimeout(p.ctx, 2*rpc.Timeout) // the caller times out first
	defer cancel()
	l := &Lease{TTL: ttl, clock: p.clock, start: p.clock.Now()}
	resp, err := p.client.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: int64(ttl / time.Second)})
	if err != nil {
		return nil, err
	}
	l.ID, l.reported = clientv3.LeaseID(resp.ID), time.Duration(resp.TTL)*time.Second
	return l, nil
}

// Revoke ends l. When it returns nil, the lease's keys are gone and no write can attach another.
func (p *Pool) Revoke(ctx context.Context, l *Lease) error {
	l.revoked.Store(true)
	_, err := rpc.Do(ctx, p.conn, func(ctx context.Context) (*pb.LeaseRevokeResponse, error) {
		return p.client.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: int64(l.ID)})
	})
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return nil
	}
	return err
}

// Discard revokes l in the background. If that fails, the lease expires.
func (p *Pool) Discard(l *Lease) {
	l.revoked.Store(true)
	p.background.Go(func() { _ = p.Revoke(p.ctx, l) })
}

// Remaining returns the whole seconds that any client's lease has left.
func (p *Pool) Remaining(ctx context.Context, id clientv3.LeaseID) (time.Duration, error) {
	resp, err := rpc.Do(ctx, p.conn, func(ctx context.Context) (*pb.LeaseTimeToLiveResponse, error) {
		return p.client.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: int64(id)})
	})
	return time.Duration(max(resp.GetTTL(), 0)) * time.Second, err
}

// Close revokes the idle leases and waits for background work. All other calls must have returned.
func (p *Pool) Close() {
	defer p.cancel()
	defer time.AfterFunc(closeTimeout, p.cancel).Stop()
	p.mu.Lock()
	for _, l := range p.idle {
		p.Discard(l)
	}
	p.idle, p.closed = nil, true
	p.mu.Unlock()
	p.background.Wait()
}
