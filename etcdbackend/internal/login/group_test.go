package login

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/faketime"
)

// member refuses the token of each ping after a delay.
type member struct {
	pb.UnimplementedClusterServer
	delay time.Duration
}

func (m member) MemberList(ctx context.Context, req *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	if req.GetLinearizable() { // the delay is that of reaching the leader
		pace.Sleep(ctx, m.delay)
	}
	return nil, rpctypes.ErrGRPCInvalidAuthToken
}

// dialMembers returns a client that connects, in memory and after dialTime, to one member for each delay.
func dialMembers(t *testing.T, dialTime time.Duration, delays []time.Duration) *clientv3.Client {
	config := clientv3.Config{Logger: zap.NewNop()}
	listeners := map[string]*bufconn.Listener{}
	for i, delay := range delays {
		server, listener := grpc.NewServer(), bufconn.Listen(1<<16)
		pb.RegisterClusterServer(server, member{delay: delay})
		go func() { _ = server.Serve(listener) }()
		t.Cleanup(server.Stop)
		endpoint := fmt.Sprint("127.0.0.1:", i+1)
		listeners[endpoint] = listener
		config.Endpoints = append(config.Endpoints, endpoint)
	}
	dial := func(ctx context.Context, endpoint string) (net.Conn, error) {
		pace.Sleep(ctx, dialTime)
		return listeners[endpoint].DialContext(ctx)
	}
	forbid := func(
		context.Context, *grpc.StreamDesc, *grpc.ClientConn, string, grpc.Streamer, ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		t.Error("a ping passed the client's interceptors, which would log in")
		return nil, errors.ErrUnsupported
	}
	config.DialOptions = []grpc.DialOption{grpc.WithContextDialer(dial), grpc.WithChainStreamInterceptor(forbid)}
	client, err := clientv3.New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	client.ActiveConnection().Connect()
	synctest.Wait()
	return client
}

func TestLoginIsRepeatedEarlyOnlyPastAFrozenMember(t *testing.T) {
	const (
		prompt = 10 * time.Millisecond
		busy   = 300 * time.Millisecond
		silent = time.Hour
		// Each login takes this long, which leaves time for seven early copies, or one late one.
		loginTime = 3750 * time.Millisecond
	)
	for _, test := range []struct {
		name    string
		members []time.Duration
		logins  int32
	}{
		{"one of three is frozen", []time.Duration{prompt, silent, prompt}, 6},
		{"one of two is frozen", []time.Duration{silent, prompt}, 6},
		{"two of five are frozen", []time.Duration{silent, silent, prompt, prompt, prompt}, 6},
		{"only logins are slow", []time.Duration{prompt, prompt, prompt}, 2},
		{"one is busy", []time.Duration{prompt, busy, prompt}, 2},
		{"one is frozen and one busy", []time.Duration{prompt, busy, silent}, 2},
		{"all are paused", []time.Duration{silent, silent, silent}, 2},
		{"there is no other", []time.Duration{silent}, 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				var logins atomic.Int32
				g := &group{client: dialMembers(t, 0, test.members), send: func(ctx context.Context) result {
					logins.Add(1)
					pace.Sleep(ctx, loginTime)
					return result{err: ctx.Err()}
				}}
				began := time.Now()
				err := g.run(t.Context()).err
				if took := time.Since(began); err != nil || took != loginTime {
					t.Errorf("got %v after %v, want the first reply after %v", err, took, loginTime)
				}
				if n := logins.Load(); n != test.logins {
					t.Errorf("sent %d logins, want %d", n, test.logins)
				}
			})
		})
	}
}

func TestTimeWithoutAConnectionCausesNoCopy(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const dialTime, loginTime = 5 * time.Second, time.Second
		var logins atomic.Int32
		g := &group{client: dialMembers(t, dialTime, make([]time.Duration, 3)), send: func(ctx context.Context) result {
			logins.Add(1)
			pace.Sleep(ctx, dialTime+loginTime)
			return result{err: ctx.Err()}
		}}
		if err := g.run(t.Context()).err; err != nil || logins.Load() != 1 {
			t.Errorf("got %v after %d logins, want no error after one", err, logins.Load())
		}
	})
}
