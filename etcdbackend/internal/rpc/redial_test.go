package rpc

import (
	"context"
	"errors"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"

	"github.com/locker/locker/internal/test/servertest"
)

// refusedConn returns a Conn whose every dial fails, and whose client waits an hour to dial again.
func refusedConn(t *testing.T) (_ *Conn, dials *atomic.Int32) {
	t.Helper()
	dials = new(atomic.Int32)
	client, err := clientv3.New(clientv3.Config{
		Endpoints: []string{"member:1"},
		Logger:    zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
				dials.Add(1)
				return nil, errors.New("refused")
			}),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.Config{BaseDelay: time.Hour, MaxDelay: time.Hour}}),
		},
	})
	servertest.Must(t, err)
	t.Cleanup(func() { _ = client.Close() })
	conn, err := NewConn(client)
	servertest.Must(t, err)
	t.Cleanup(conn.Close)
	client.ActiveConnection().Connect()
	servertest.Eventually(t, "the first dial has failed", func() bool {
		return client.ActiveConnection().GetState() == connectivity.TransientFailure
	})
	return conn, dials
}

func TestRedialSkipsBackoff(t *testing.T) {
	t.Parallel()
	conn, dials := refusedConn(t)
	before := dials.Load()
	if err := conn.Redial(t.Context()); err == nil {
		t.Error("Redial has succeeded without a server")
	}
	servertest.Eventually(t, "the client dials again", func() bool { return dials.Load() > before })
}

// identify calls Dial with the client's mutex held. If Dial took it too, the two would deadlock with a
// waiting SetEndpoints.
func TestDialLeavesEndpointsMutexAlone(t *testing.T) {
	t.Parallel()
	conn, _ := refusedConn(t)
	conn.endpoints.Lock()
	defer conn.endpoints.Unlock()
	var dialed atomic.Bool
	go func() {
		if member, err := conn.client.Dial("member:1"); err == nil {
			_ = member.Close()
		}
		dialed.Store(true)
	}()
	servertest.Eventually(t, "Dial returns", dialed.Load)
}

// The race detector judges this test.
func TestEndpointsChangeInOutage(t *testing.T) {
	t.Parallel()
	for name, call := range map[string]func(context.Context, *Conn){
		"Redial": func(ctx context.Context, conn *Conn) {
			conn.redials.latest = time.Time{}
			_ = conn.Redial(ctx)
		},
		"identify": func(ctx context.Context, conn *Conn) { conn.identify(ctx, "member:1") },
	} {
		t.Run(name, func(t *testing.T) {
			conn, _ := refusedConn(t)
			changing, done := context.WithCancel(t.Context())
			var discovery sync.WaitGroup
			defer discovery.Wait()
			discovery.Go(func() {
				defer done()
				for i := range 200 {
					conn.client.SetEndpoints("member:1", "other:"+strconv.Itoa(i))
				}
			})
			impatient, cancel := context.WithCancel(t.Context())
			cancel()
			for changing.Err() == nil {
				call(impatient, conn)
			}
		})
	}
}
