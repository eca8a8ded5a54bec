package rpc

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
)

// slowDisk is a member that is slow to write, but reports its status at once.
type slowDisk struct {
	pb.UnimplementedKVServer
	pb.UnimplementedMaintenanceServer
	probed atomic.Bool
}

func (*slowDisk) Put(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
	time.Sleep(redialAfter + time.Second)
	return &pb.PutResponse{}, nil
}

func (s *slowDisk) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	s.probed.Store(true)
	return &pb.StatusResponse{Header: &pb.ResponseHeader{ClusterId: 1}}, nil
}

// connectTo returns a supervised Conn to member. Each of its connections passes through wrap.
func connectTo(t *testing.T, member *slowDisk, wrap func(net.Conn) net.Conn) *Conn {
	const bufferSize = 1 << 16
	listener := bufconn.Listen(bufferSize)
	server := grpc.NewServer(grpc.StaticStreamWindowSize(bufferSize)) // or its pings would end the silence
	pb.RegisterKVServer(server, member)
	pb.RegisterMaintenanceServer(server, member)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)

	dialer := &Dialer{Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		conn, err := listener.DialContext(ctx)
		if err != nil {
			return nil, err
		}
		return wrap(conn), nil
	}}
	dial := func(ctx context.Context, addr string) (net.Conn, error) { return dialer.DialContext(ctx, "tcp", addr) }
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{"member.invalid:2379"},
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
		Logger:      zap.NewNop(),
	})
	servertest.Must(t, err)
	t.Cleanup(func() { _ = client.Close() })
	conn, err := NewConn(client)
	servertest.Must(t, err)
	t.Cleanup(conn.Close)
	conn.Supervise(dialer)
	servertest.Must(t, conn.Connect(t.Context()))
	synctest.Wait() // for the end of the handshake
	return conn
}

func sendPut(ctx context.Context, conn *Conn) error {
	put := func(ctx context.Context) (*clientv3.PutResponse, error) { return conn.client.Put(ctx, "key", "value") }
	return Send(ctx, conn.Writes, put).Err
}

func TestSlowWriteNeedsNoNewConnection(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		member := new(slowDisk)
		var dials atomic.Int32
		conn := connectTo(t, member, func(c net.Conn) net.Conn {
			dials.Add(1)
			return c
		})
		servertest.Must(t, sendPut(t.Context(), conn))
		if !member.probed.Load() {
			t.Error("the slow write started no probe")
		}
		if n := dials.Load(); n != 1 {
			t.Errorf("%d connections were opened, want 1", n)
		}
	})
}

// droppingConn loses what is written to it once it is dead.
type droppingConn struct {
	net.Conn
	dead atomic.Bool
}

func (c *droppingConn) Write(p []byte) (int, error) {
	if c.dead.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func TestBusyProcessCatchesUpOnceBeforeItClosesADeadConnection(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const catchUpTime = time.Second
		var first atomic.Pointer[droppingConn]
		conn := connectTo(t, new(slowDisk), func(c net.Conn) net.Conn {
			dropping := &droppingConn{Conn: c}
			first.CompareAndSwap(nil, dropping)
			return dropping
		})
		conn.catchUp = func(time.Time) { time.Sleep(catchUpTime) }
		first.Load().dead.Store(true)
		began := time.Now()
		err := sendPut(t.Context(), conn)
		if took, want := time.Since(began), probeAfter+2*hedgeDelay+catchUpTime; err == nil || took != want {
			t.Errorf("the write returned %v after %v, want a closed connection after %v", err, took, want)
		}
	})
}
