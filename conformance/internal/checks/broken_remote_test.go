package checks

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

// remoteBug is a planted bug that only a fault between a backend and its server reveals.
type remoteBug string

const (
	lateCopyShortens    remoteBug = "a late copy shortens the lease"
	withdrawsLocally    remoteBug = "a withdrawal does not stop a write in flight"
	repeatKeepsLabel    remoteBug = "a repeat keeps the first label"
	repeatKeepsLost     remoteBug = "a repeat keeps the first Lost"
	repeatKeepsTimer    remoteBug = "a repeat does not restart the timer"
	checksThenWrites    remoteBug = "the owner is checked in an earlier request"
	startsAtReply       remoteBug = "Start is read after the reply"
	reportsErrorAsLoss  remoteBug = "an error is reported as a loss"
	reportsErrorAsDone  remoteBug = "an error is reported as a success"
	outlivesItsContext  remoteBug = "the context is ignored"
	hidesItsContext     remoteBug = "the context's error is hidden"
	clientSetsExpiry    remoteBug = "the expiry comes from the client's clock"
	findsOwnWrite       remoteBug = "a renewal takes the write of an earlier call for its own"
	findsOwnWriteLater  remoteBug = "the renewal after a repeat takes an earlier write for its own"
	conflictIsLoss      remoteBug = "a write of another client is reported as a loss"
	forgetsTransferred  remoteBug = "a transferred request is granted again"
	remembersLocally    remoteBug = "only the client that transfers remembers the request"
	takesFromSuccessor  remoteBug = "a transfer does not compare the owner"
	roundsTTLDown       remoteBug = "the TTL is cut to whole seconds"
	pipelineHidesErrors remoteBug = "a batch of several leases reports refused writes as renewals"
	resendShiftsResults remoteBug = "the results of a batch's resent part land at its start"
	readerHidesErrors   remoteBug = "a refused renewal of a reader is reported as a success"
	refusalIsLoss       remoteBug = "a refused write is reported as a loss"
	refusalIsHeld       remoteBug = "a refused write is reported as a held key"
	refusalIsDone       remoteBug = "a refused write is reported as a success"
)

// remoteServer is the state that the clients of one server share.
type remoteServer struct {
	refuses atomic.Bool // all writes
	granted sync.Map    // set of IDs, for forgetsTransferred
	waits   sync.Map    // by key, when a waiter last wrote its record
}

var errRefusedWrite = errors.New("the server is read-only")

// remote reaches a memory backend over one in-memory connection for each request.
type remote struct {
	*membackend.Backend
	net    *Network
	margin time.Duration // for which the server keeps a lease beyond its TTL
	method string        // the one that has the bug
	bug    remoteBug

	first     sync.Map // by ID, the first request that Transfer has brought to the server
	withdrawn sync.Map // set of IDs, for withdrawsLocally
	senders   sync.Map // set of IDs, for remembersLocally
	failed    sync.Map // by ID, how many calls have followed one that was canceled
	server    *remoteServer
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
	if r.server.refuses.Load() {
		step = func(context.Context) error { return errRefusedWrite }
	}
	switch err := r.roundTrip(ctx, step); {
	case errors.Is(err, errRefusedWrite) && r.has(method, refusalIsLoss):
		return locker.ErrLost
	case errors.Is(err, errRefusedWrite) && r.has(method, refusalIsHeld):
		return locker.ErrHeld
	case errors.Is(err, errRefusedWrite) && r.has(method, refusalIsDone):
		return nil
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
		if r.has(method, roundsTTLDown) {
			keep = keep.Truncate(time.Second)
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
	if !req.NoWait {
		return r.wait(ctx, req)
	}
	lease, err := r.lease(ctx, "Acquire", req.TTL, func(ctx context.Context, keep time.Duration) (locker.Lease, error) {
		req := req
		forgotten := r.bug == forgetsTransferred || r.bug == remembersLocally && !r.transferred(req)
		if _, again := r.server.granted.LoadOrStore(req.ID, true); again && forgotten {
			req.ID = "again"
		}
		lease, err := r.Backend.Acquire(ctx, req)
		if err != nil {
			return lease, err
		}
		lease.TTL = keep
		return r.Backend.Extend(ctx, lease) // restarts the timer of a repeat too
	})
	if err != nil && ctx.Err() != nil {
		r.failed.Store(req.ID, 0)
	}
	return lease, err
}

// transferred reports whether this client has transferred a lease of the request.
func (r *remote) transferred(req locker.Request) bool {
	_, ok := r.senders.Load(req.ID)
	return ok
}

// wait polls for the key.
func (r *remote) wait(ctx context.Context, req locker.Request) (locker.Lease, error) {
	req.NoWait = true
	for {
		r.server.waits.Store(req.Key, time.Now())
		if lease, err := r.Acquire(ctx, req); !errors.Is(err, locker.ErrHeld) {
			return lease, err
		}
		if !sometimes(ctx, 5*time.Millisecond, 10*time.Millisecond) {
			return locker.Lease{}, errors.Join(ctx.Err(), locker.ErrHeld)
		}
	}
}

// findsEarlierWrite reports whether a planted bug makes this renewal succeed without a write.
func (r *remote) findsEarlierWrite(method, id string) bool {
	calls, failed := r.failed.Load(id)
	if !failed {
		return false
	}
	r.failed.Store(id, calls.(int)+1)
	return r.has(method, findsOwnWrite) && calls == 0 || r.has(method, findsOwnWriteLater) && calls == 1
}

func (r *remote) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	return r.extend(ctx, "Extend", lease)
}

func (r *remote) extend(ctx context.Context, method string, lease locker.Lease) (locker.Lease, error) {
	start := time.Now()
	renewed, err := r.lease(ctx, method, lease.TTL, func(ctx context.Context, keep time.Duration) (locker.Lease, error) {
		stored := lease
		if r.findsEarlierWrite(method, lease.ID) {
			return stored, nil
		}
		stored.TTL = keep
		return r.Backend.Extend(ctx, stored)
	})
	if r.has(method, readerHidesErrors) && errors.Is(err, errRefusedWrite) {
		if held, _ := r.Inspect(ctx, lease.Key); held.Readers > 0 {
			err = nil
		}
	}
	if err != nil && ctx.Err() != nil {
		r.failed.Store(lease.ID, 0)
	} else if err == nil && renewed.ID == "" { // see refusalIsDone
		renewed = lease
		renewed.Start = start
	}
	return renewed, err
}

func (r *remote) BatchLimit(l locker.Locker) int {
	if l != r {
		return 0
	}
	return 10
}

func (r *remote) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	results := make([]locker.ExtendResult, len(leases))
	for i, lease := range leases {
		results[i].Lease, results[i].Err = r.extend(ctx, "ExtendBatch", lease)
		if r.bug == resendShiftsResults && i > 0 && errors.Is(results[i].Err, io.EOF) {
			for n, resent := range r.ExtendBatch(ctx, leases[i:]) {
				results[n] = locker.ExtendResult{Lease: leases[n], Err: resent.Err}
			}
		}
		if r.bug == pipelineHidesErrors && len(leases) > 1 && errors.Is(results[i].Err, errRefusedWrite) {
			lease.Start = time.Now()
			results[i] = locker.ExtendResult{Lease: lease}
		}
	}
	return results
}

func (r *remote) Release(ctx context.Context, lease locker.Lease) error {
	r.withdrawn.Store(lease.ID, true)
	sent := time.Now()
	return r.call(ctx, "Release", func(ctx context.Context) error {
		if at, ok := r.server.waits.Load(lease.Key); ok && r.has("Release", conflictIsLoss) && at.(time.Time).After(sent) {
			return locker.ErrLost
		}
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
	r.senders.Store(from.ID, true)
	var expiry time.Time // stands for the version that was read
	err := r.roundTrip(ctx, func(ctx context.Context) error {
		held, _ := r.Inspect(ctx, from.Key)
		if r.bug == takesFromSuccessor && held.Token > from.Token {
			from.ID, from.Token = held.ID, held.Token
		}
		expiry = time.Now().Add(held.Remaining)
		if _, withdrawn := r.withdrawn.Load(to.ID); withdrawn || held.ID != from.ID && held.ID != to.ID {
			return locker.ErrLost
		}
		return nil
	})
	if err != nil {
		return locker.Lease{}, err
	}
	lease, err := r.lease(ctx, "Transfer", to.TTL, func(ctx context.Context, keep time.Duration) (locker.Lease, error) {
		held, _ := r.Inspect(ctx, from.Key)
		if r.has("Transfer", conflictIsLoss) && held.ID == from.ID && time.Now().Add(held.Remaining).After(expiry) {
			return locker.Lease{}, locker.ErrLost
		}
		return r.transfer(ctx, from, to, keep)
	})
	if err == nil && lease.ID == "" { // see refusalIsDone
		lease.Key, lease.ID, lease.Token = to.Key, to.ID, from.Token
	}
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

func (r *remote) ClaimRecord(ctx context.Context, key string, token uint64) (locker.Record, error) {
	err := r.call(ctx, "ClaimRecord", func(ctx context.Context) error {
		_, err := r.Backend.ClaimRecord(ctx, key, token)
		return err
	})
	if err != nil {
		return locker.Record{}, err
	}
	return r.ReadRecord(ctx, key)
}

func (r *remote) WriteRecord(ctx context.Context, rec locker.Record) error {
	err := r.call(ctx, "WriteRecord", func(ctx context.Context) error { return r.Backend.WriteRecord(ctx, rec) })
	if errors.Is(err, locker.ErrLost) { // see refusalIsLoss
		return locker.ErrStaleToken
	}
	return err
}

func remoteHarness(method string, bug remoteBug, margin time.Duration) Harness {
	store, server := membackend.NewStore(), new(remoteServer)
	return Harness{
		TTL:     time.Second,
		Records: true,
		Server: Server{
			RefuseWrites: func(context.Context) error { server.refuses.Store(true); return nil },
			AcceptWrites: func(context.Context) error { server.refuses.Store(false); return nil },
		},
		Open: func(_ context.Context, net *Network) (locker.Locker, error) {
			return &remote{Backend: store.Locker(), net: net, margin: margin, method: method, bug: bug, server: server}, nil
		},
		Expire: func(_ context.Context, lease locker.Lease) error {
			store.Expire(lease.Key)
			return nil
		},
	}
}
