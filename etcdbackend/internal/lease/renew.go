package lease

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/keepalive"
	"github.com/locker/locker/etcdbackend/internal/rpc"
	"github.com/locker/locker/internal/clock"
)

// ErrUnconfirmed means that a keepalive was answered but does not count. Another one may.
var ErrUnconfirmed = fmt.Errorf("%w: the leader did not confirm the renewal", locker.ErrUnavailable)

// KeepAlive renews a lease on the server. It does not advance Start; see [Pool.Renew].
func (p *Pool) KeepAlive(ctx context.Context, id clientv3.LeaseID) (keepalive.Reply, error) {
	// Hedge even with one endpoint: one slow keepalive blocks all that follow it on the stream.
	return rpc.Retry(ctx, p.conn, rpc.Hedge(p.conn, func(ctx context.Context) (keepalive.Reply, error) {
		return p.keepalives.Send(ctx, id)
	}))
}

// Renewal is a keepalive that has yet to be confirmed.
type Renewal struct {
	pool  *Pool
	lease *Lease
	start clock.Reading
	done  chan struct{} // closed after reply and err are set
	reply keepalive.Reply
	err   error
}

// Renew starts a keepalive, so that it shares a round trip with the request that confirms it.
func (p *Pool) Renew(ctx context.Context, l *Lease) *Renewal {
	r := &Renewal{pool: p, lease: l, start: p.clock.Now(), done: make(chan struct{})}
	p.background.Go(func() {
		defer close(r.done)
		r.reply, r.err = p.KeepAlive(ctx, l.ID)
	})
	return r
}

// Confirm waits for the keepalive and advances the lease's Start. The term must come from the reply
// to a write or linearizable read that was sent after Renew returned.
//
// A keepalive does not go through Raft, so a deposed leader can acknowledge one that its successor
// never sees. The other request needs a majority. If both replies carry the same term, no later
// leader had taken over when the renewal started, and one that takes over afterwards gives every
// lease its full TTL again.
func (r *Renewal) Confirm(term uint64) error {
	<-r.done
	if r.err != nil {
		return r.err
	}
	if !r.reply.Found || r.reply.Term != term {
		r.pool.keepalives.RequireTerm(term)
		return ErrUnconfirmed
	}
	r.lease.advance(r.start)
	return nil
}
