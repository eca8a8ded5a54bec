package etcdbackend

import (
	"context"
	"net"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func TestIdleConnectionIsKept(t *testing.T) {
	t.Parallel()
	const idleTimeout = 100 * time.Millisecond // stands in for gRPC's default
	ours := dialOptions(locker.Config{Dial: new(net.Dialer).DialContext}, defaultDialTimeout)
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{servertest.Etcd(t, servertest.EtcdOptions{Private: true}).Addr},
		DialOptions: append([]grpc.DialOption{grpc.WithIdleTimeout(idleTimeout)}, ours...),
	})
	servertest.Must(t, err)
	defer client.Close()
	_, err = client.Get(t.Context(), "key")
	servertest.Must(t, err)

	ctx, cancel := context.WithTimeout(t.Context(), 5*idleTimeout)
	defer cancel()
	if conn := client.ActiveConnection(); conn.WaitForStateChange(ctx, connectivity.Ready) {
		t.Errorf("the connection became %v", conn.GetState())
	}
}
