package checks

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/locker/locker"
)

var errNoEntry = errors.New("the request has ended")

// queueLocker is the usual queue recipe on a queueServer: it creates an entry, and holds the key once
// that is first. Even a single try is briefly queued. It has no Inspector. It is correct unless a bug
// is planted in it or its server.
type queueLocker struct {
	server *queueServer
	net    *Network

	open   context.Context
	close  context.CancelFunc
	held   leases
	pinger sync.WaitGroup
}

func newQueueLocker(server *queueServer, net *Network) *queueLocker {
	q := &queueLocker{server: server, net: net}
	q.open, q.close = context.WithCancel(context.Background())
	q.pinger.Go(q.ping)
	return q
}

// ping keeps the session of each lease alive until the lease ends, as a driver's keepalives do.
func (q *queueLocker) ping() {
	for sometimes(q.open, maxSession/4, maxSession/3) {
		for _, lease := range q.held.all() {
			if left := time.Until(lease.Start.Add(lease.TTL)); left > 0 {
				_, _ = q.call(q.open, queueRequest{Op: "touch", Key: lease.Key, ID: lease.ID, Timeout: left})
			} else {
				q.held.drop(lease.ID)
			}
		}
	}
}

func (q *queueLocker) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if err := req.Validate(); err != nil {
		return locker.Lease{}, queueError("acquire", req.Key, err)
	}
	if req.TTL > maxSession && q.server.bug != acceptsAnyTTL {
		return locker.Lease{}, queueError("acquire", req.Key, fmt.Errorf("the longest TTL is %v", maxSession))
	}
	send := func(op string, timeout time.Duration) (queueReply, error) {
		return q.call(ctx, queueRequest{Op: op, Key: req.Key, ID: req.ID, Shared: req.Shared, Timeout: timeout})
	}
	var held error // ErrHeld once the server has said so
	_, err := send("create", req.TTL)
	for err == nil {
		start := time.Now()
		var reply queueReply
		switch reply, err = send("touch", req.TTL); {
		case err != nil:
		case reply.Token == 0:
			err = errNoEntry
		case reply.First:
			lease := locker.Lease{Key: req.Key, ID: req.ID, Holder: req.Holder, Token: reply.Token, TTL: req.TTL, Start: start}
			q.held.put(lease.ID, lease)
			return lease, nil
		case req.NoWait:
			if _, err = send("remove", 0); err == nil || q.server.bug == triesStayQueued {
				return locker.Lease{}, locker.ErrHeld
			}
		default:
			held = locker.ErrHeld
			_, err = send("watch", min(req.TTL, maxSession)/3)
		}
	}
	if ctx.Err() != nil {
		err = errors.Join(err, held)
	}
	return locker.Lease{}, queueError("acquire", req.Key, err)
}

func (q *queueLocker) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	lease.Start = time.Now()
	reply, err := q.call(ctx, queueRequest{Op: "touch", Key: lease.Key, ID: lease.ID, Timeout: lease.TTL})
	switch {
	case err != nil:
		return locker.Lease{}, queueError("extend", lease.Key, err)
	case reply.Token != lease.Token:
		return locker.Lease{}, locker.ErrLost
	}
	q.held.put(lease.ID, lease)
	return lease, nil
}

func (q *queueLocker) Release(ctx context.Context, lease locker.Lease) error {
	if lease.Token == 0 && q.server.bug == forgetsWithdrawals && ctx.Err() == nil {
		if _, known := q.held.get(lease.ID); !known {
			return nil
		}
	}
	reply, err := q.call(ctx, queueRequest{Op: "remove", Key: lease.Key, ID: lease.ID})
	if err != nil {
		return queueError("release", lease.Key, err)
	}
	q.held.drop(lease.ID)
	if !reply.Removed && lease.Token != 0 {
		return locker.ErrLost
	}
	return nil
}

func (q *queueLocker) Capabilities() locker.Capabilities {
	caps := locker.Capabilities{Backend: "queue", Fair: true, Notifies: true, Shared: true, Fencing: locker.FencingCrash}
	if q.server.bug == tokensCountPerKey {
		caps.Fencing = locker.FencingVolatile
	}
	return caps
}

func (q *queueLocker) Close() error {
	q.close()
	q.pinger.Wait()
	return nil
}

// call sends one request on a new connection. Sessions outlive connections.
func (q *queueLocker) call(ctx context.Context, req queueRequest) (reply queueReply, err error) {
	if err := q.ended(ctx); err != nil {
		return reply, err
	}
	here, there := net.Pipe()
	go q.server.serve(there)
	conn, err := q.net.Connect(here)
	if err != nil {
		return reply, err
	}
	hangUp := func() { _ = conn.Close() }
	defer hangUp()
	defer context.AfterFunc(ctx, hangUp)()
	defer context.AfterFunc(q.open, hangUp)()
	if err = json.NewEncoder(conn).Encode(req); err == nil {
		err = json.NewDecoder(conn).Decode(&reply)
	}
	if err != nil {
		return reply, cmp.Or(q.ended(ctx), err)
	}
	return reply, nil
}

// ended returns why a call must not continue, or nil.
func (q *queueLocker) ended(ctx context.Context) error {
	if q.open.Err() != nil {
		return locker.ErrClosed
	}
	return ctx.Err()
}

func queueError(op, key string, err error) error {
	return &locker.Error{Backend: "queue", Op: op, Key: key, Err: err}
}
