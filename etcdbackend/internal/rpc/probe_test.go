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

	"github.com/locker/locker/internal/faketime"
	"github.com/locker/locker/internal/servertest"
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

func TestSlowWriteNeedsNoNewConnection(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const bufferSize = 1 << 16
		member, listener := new(slowDisk), bufconn.Listen(bufferSize)
		server := grpc.NewServer(grpc.StaticStreamWindowSize(bufferSize)) // or its pings would end the silence
		pb.RegisterKVServer(server, member)
		pb.RegisterMaintenanceServer(server, member)
		go func() { _ = server.Serve(listener) }()
		defer server.Stop()

		var dials atomic.Int32
		dialer := &Dialer{Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
			dials.Add(1)
			return listener.DialContext(ctx)
		}}
		dial := func(ctx context.Context, addr string) (net.Conn, error) { return dialer.DialContext(ctx, "tcp", addr) }
		client, err := clientv3.New(clientv3.Config{
			Endpoints:   []string{"member.invalid:2379"},
			DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
			Logger:      zap.NewNop(),
		})
		servertest.Must(t, err)
		defer client.Close()
		conn := NewConn(client)
		defer conn.Close()
		conn.Supervise(dialer)
		servertest.Must(t, conn.Connect(t.Context()))
		synctest.Wait() // for the end of the handshake

		put := func(ctx context.Context) (*clientv3.PutResponse, error) { return client.Put(ctx, "key", "value") }
		servertest.Must(t, Send(t.Context(), conn.Writes, put).Err)
		if !member.probed.Load() {
			t.Error("the slow write started no probe")
		}
		if n := dials.Load(); n != 1 {
			t.Errorf("%d connections were opened, want 1", n)
		}
	})
}
