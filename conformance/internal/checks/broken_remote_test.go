package checks

import (
	"cmp"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

// remoteBug is a planted bug that only a fault between a backend and its server reveals.
type remoteBug string

const (
	lateCopyShortens   remoteBug = "a late copy shortens the lease"
	withdrawsLocally   remoteBug = "a withdrawal does not stop a write in flight"
	repeatKeepsLabel   remoteBug = "a repeat keeps the first label"
	repeatKeepsLost    remoteBug = "a repeat keeps the first Lost"
	repeatKeepsTimer   remoteBug = "a repeat does not restart the timer"
	checksThenWrites   remoteBug = "the owner is checked in an earlier request"
	startsAtReply      remoteBug = "Start is read after the reply"
	reportsErrorAsLoss remoteBug = "an error is reported as a loss"
	reportsErrorAsDone remoteBug = "an error is reported as a success"
	outlivesItsContext remoteBug = "the context is ignored"
	hidesItsContext    remoteBug = "the context's error is hidden"
	clientSetsExpiry   remoteBug = "the expiry comes from the client's clock"
)

// remote reaches a memory backend over one in-memory connection for each request.
type remote struct {
	*membackend.Backend
	net    *Network
	margin time.Duration // for which the server keeps a lease beyond its TTL
	method string        // the one that has the bug
	bug    remoteBug

	first     sync.Map // by ID, the first request that Transfer has brought to the server
	withdrawn sync.Map // set of IDs, for withdrawsLocally
}

func (r *remote) has(method string, bug remoteBug) bool { return r.method == method && r.bug == bug }

func (r *remote) Capabilities() locker.Capabilities {
	caps := r.Backend.Capabilities()
	caps.Expiry += r.margin
	return caps
}

// roundTrip sends one byte, which makes the server call step.
func (r *remote) roundTrip(ctx context.Context, step func(context.Context) error) error {
	result := make(chan error, 1)
	conn, err := r.net.DialWith(ctx, "pipe", func() (net.Conn, error) {
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			if _, err := server.Read([]byte{0}); err == nil {
				result <- step(context.WithoutCancel(ctx))
				_, _ = server.Write([]byte{0})
			}
		}()
		return client, nil
	})
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	_, _ = conn.Write([]byte{0})
	if _, err := conn.Read([]byte{0}); err != nil {
		return cmp.Or(ctx.Err(), err)
	}
	return <-result
}

// call is roundTrip with the bugs that any method can have.
func (r *remote) call(ctx context.Context, method string, step func(context.Context) error) error {
	if r.has(method, outlivesItsContext) && ctx.Err() == nil {
		ctx = context.WithoutCancel(ctx)
	}
	switch err := r.roundTrip(ctx, step); {
	case known(err):
		return err
	case ctx.Err() != nil && r.has(method, hidesItsContext):
		return errors.New("i/o timeout")
	case ctx.Err() == nil && r.has(method, reportsErrorAsLoss):
		return locker.ErrLost
	case ctx.Err() == nil && r.has(method, reportsErrorAsDone):
		return nil
	default:
		return err
	}
}

// lease is call for a step that sets the server's timer to keep.
func (r *remote) lease(
	ctx context.Context, method string, ttl time.Duration, step func(_ context.Context, keep time.Duration) (locker.Lease, error),
) (locker.Lease, error) {
	var lease locker.Lease
	start := time.Now()
	err := r.call(ctx, method, func(ctx context.Context) (err error) {
		keep := ttl + r.margin
		if r.has(method, clientSetsExpiry) {
			keep -= time.Since(start)
		}
		lease, err = step(ctx, keep)
		return err
	})
	if err != nil {
		return locker.Lease{}, err
	}
	if r.has(method, startsAtReply) {
		start = time.Now()
	}
	lease.Start, lease.TTL = start, ttl
	return lease, nil
}

func (r *remote) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	return r.lease(ctx, "Acquire", req.TTL, func(ctx context.Context, keep time.Duration) (locker.Lease, error) {
		lease, err := r.Backend.Acquire(ctx, req)
		if err != nil {
			return lease, err
		}
		lease.TTL = keep
		return r.Backend.Extend(ctx, lease) // restarts the timer of a repeat too
	})
}

func (r *remote) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	return r.extend(ctx, "Extend", lease)
}

func (r *remote) extend(ctx context.Context, method string, lease locker.Lease) (locker.Lease, error) {
	return r.lease(ctx, method, lease.TTL, func(ctx context.Context, keep time.Duration) (locker.Lease, error) {
		lease.TTL = keep
		return r.Backend.Extend(ctx, lease)
	})
}

func (r *remote) BatchLimit(locker.Locker) int { return 10 }

func (r *remote) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	results := make([]locker.ExtendResult, len(leases))
	for i, lease := range leases {
		results[i].Lease, results[i].Err = r.extend(ctx, "ExtendBatch", lease)
	}
	return results
}

func (r *remote) Release(ctx context.Context, lease locker.Lease) error {
	r.withdrawn.Store(lease.ID, true)
	return r.call(ctx, "Release", func(ctx context.Context) error {
		if held, _ := r.Inspect(ctx, lease.Key); r.bug == withdrawsLocally && held.ID != lease.ID {
			return nil
		}
		return r.Backend.Release(ctx, lease)
	})
}

func (r *remote) Break(ctx context.Context, held locker.Holding) error {
	return r.call(ctx, "Break", func(ctx context.Context) error {
		if r.has("Break", checksThenWrites) {
			held, _ = r.Inspect(ctx, held.Key)
		}
		return r.Backend.Break(ctx, held)
	})
}

func (r *remote) TransfersFor(t locker.Transferer) bool { return t == r }

// Transfer reads and then writes, so that it has a second step to disturb.
func (r *remote) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (locker.Lease, error) {
	err := r.roundTrip(ctx, func(ctx context.Context) error {
		held, _ := r.Inspect(ctx, from.Key)
		if _, withdrawn := r.withdrawn.Load(to.ID); withdrawn || held.ID != from.ID && held.ID != to.ID {
			return locker.ErrLost
		}
		return nil
	})
	if err != nil {
		return locker.Lease{}, err
	}
	lease, err := r.lease(ctx, "Transfer", to.TTL, func(ctx context.Context, keep time.Duration) (locker.Lease, error) {
		return r.transfer(ctx, from, to, keep)
	})
	lease.Holder = to.Holder
	return lease, err
}

// transfer is the server's side of the write.
func (r *remote) transfer(ctx context.Context, from locker.Lease, to locker.Request, keep time.Duration) (locker.Lease, error) {
	held, _ := r.Inspect(ctx, from.Key)
	first, repeated := r.first.LoadOrStore(to.ID, to)
	switch {
	case r.bug == repeatKeepsLabel:
		to.Holder = first.(locker.Request).Holder
	case r.bug == repeatKeepsLost:
		to.Lost = first.(locker.Request).Lost
	case r.bug == repeatKeepsTimer && repeated:
		keep = locker.MinTTL
	case r.has("Transfer", checksThenWrites) && held.ID != "" && held.ID != to.ID:
		from.ID = held.ID
	}
	to.TTL = keep
	lease, err := r.Backend.Transfer(ctx, from, to)
	if err == nil && r.bug == lateCopyShortens {
		return r.Backend.Extend(ctx, lease)
	}
	return lease, err
}

func remoteHarness(method string, bug remoteBug, margin time.Duration) Harness {
	store := membackend.NewStore()
	return Harness{
		TTL: time.Second,
		Open: func(_ context.Context, net *Network) (locker.Locker, error) {
			return &remote{Backend: store.Locker(), net: net, margin: margin, method: method, bug: bug}, nil
		},
		Expire: func(_ context.Context, lease locker.Lease) error {
			store.Expire(lease.Key)
			return nil
		},
	}
}
