// Package rpc sends requests to etcd: it retries them, hedges them across members, batches them
// and classifies their errors. It knows nothing about locks.
package rpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

const (
	// Timeout bounds a call, including its retries. It outlasts an election.
	Timeout = 10 * time.Second
	// silentAfter is how long an interrupted call must have waited for the server to count as
	// unavailable.
	silentAfter = time.Second
	// connectGrace is how long Connect waits for a redial after every endpoint has failed.
	connectGrace = 300 * time.Millisecond
)

var errNotConnected = fmt.Errorf("%w: not connected; check hosts and ports", locker.ErrUnavailable)

// An Attempt sends a request once. It must be safe to repeat, also concurrently.
type Attempt[T any] func(context.Context) (T, error)

// Conn is the state that calls on one client share.
type Conn struct {
	client *clientv3.Client
	hedges chan struct{} // semaphore of size maxHedges
}

// NewConn returns a Conn for a client that has a gRPC connection.
func NewConn(client *clientv3.Client) *Conn {
	return &Conn{client: client, hedges: make(chan struct{}, maxHedges)}
}

// Do is [Retry], with each attempt hedged if the client has several endpoints.
func Do[T any](ctx context.Context, c *Conn, attempt Attempt[T]) (T, error) {
	if len(c.client.Endpoints()) > 1 {
		attempt = Hedge(c, attempt)
	}
	return Retry(ctx, c, attempt)
}

// Retry repeats attempt after transient errors until ctx ends or [Timeout] passes. If an outage
// was the cause, its error matches [locker.ErrUnavailable].
func Retry[T any](ctx context.Context, c *Conn, attempt Attempt[T]) (reply T, err error) {
	start := time.Now()
	bounded, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	var outage error // the latest transient error
	for delay := 20 * time.Millisecond; ; delay = min(2*delay, 160*time.Millisecond) {
		if reply, err = attempt(bounded); err == nil {
			return reply, nil
		}
		if err = rpctypes.Error(err); transient(err) {
			outage = err
		} else if !ended(bounded) {
			return reply, err
		}
		if !Sleep(bounded, delay+rand.N(delay)) {
			return reply, c.failure(ctx, outage, time.Since(start))
		}
	}
}

// failure returns the error of a call that ran out of time.
func (c *Conn) failure(ctx context.Context, outage error, waited time.Duration) error {
	if outage != nil {
		return backend.Unavailable(outage)
	}
	if err := c.Err(); err != nil {
		return err
	}
	if waited >= silentAfter {
		return fmt.Errorf("%w: no reply for %v", locker.ErrUnavailable, waited.Round(time.Second))
	}
	return ctx.Err()
}

// Connect waits until the client is connected to a member. Unlike a call, it gives up as soon as
// every endpoint has failed.
func (c *Conn) Connect(ctx context.Context) error {
	conn := c.client.ActiveConnection()
	for {
		conn.Connect()
		state, limit := conn.GetState(), Timeout
		switch state {
		case connectivity.Ready:
			return nil
		case connectivity.Shutdown:
			return errors.New("the etcd client is closed")
		case connectivity.TransientFailure:
			limit = connectGrace
		}
		bounded, cancel := context.WithTimeout(ctx, limit)
		changed := conn.WaitForStateChange(bounded, state)
		cancel()
		if !changed {
			return cmp.Or(c.Err(), errNotConnected)
		}
	}
}

// Err returns the cause if every endpoint has failed to connect, and nil otherwise.
func (c *Conn) Err() error {
	conn := c.client.ActiveConnection()
	if conn.GetState() != connectivity.TransientFailure {
		return nil
	}
	// The client library's calls wait for a connection. A plain gRPC call fails with the cause.
	ctx, cancel := context.WithTimeout(context.Background(), connectGrace)
	defer cancel()
	_, err := pb.NewLeaseClient(conn).LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{})
	if status.Code(err) != codes.Unavailable {
		return errNotConnected
	}
	return Classify(err)
}

// ended reports whether ctx is done. gRPC can notice a deadline just before ctx does.
func ended(ctx context.Context) bool {
	if deadline, ok := ctx.Deadline(); ok && !time.Now().Before(deadline) {
		<-ctx.Done()
	}
	return ctx.Err() != nil
}

// Sleep pauses for d or until ctx ends. It reports whether ctx is still live.
func Sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
