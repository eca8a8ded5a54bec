package etcdbackend_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/servertest"
)

// dialAsWriter builds a Backend on the application's client, which has a password and two endpoints.
func (f *fixture) dialAsWriter(opts ...grpc.DialOption) *etcdbackend.Backend {
	_, port, _ := net.SplitHostPort(f.server.Addr)
	return f.wrap(newClient(f.t, clientv3.Config{
		Endpoints: []string{f.server.Addr, "localhost:" + port}, Username: "writer", Password: "s3cret", DialOptions: opts,
	}))
}

// withPassword runs a test on a Backend from a URL, and on one on the application's client.
func withPassword(t *testing.T, test func(*fixture, *etcdbackend.Backend), serverFlags ...string) {
	t.Parallel()
	for name, backend := range map[string]func(*fixture) *etcdbackend.Backend{
		"url":        func(f *fixture) *etcdbackend.Backend { return open(f.t, f.urlAs("writer")) },
		"own-client": func(f *fixture) *etcdbackend.Backend { return f.dialAsWriter() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := private(t, serverFlags...)
			f.enableAuth()
			test(f, backend(f))
		})
	}
}

func (f *fixture) revokeTokens() {
	must(f.t, errOf(f.admin.UserChangePassword(f.t.Context(), "writer", "s3cret")))
}

func (f *fixture) logins() int { return servertest.EtcdLogins(f.t, f.server) }

// usualCost gives a login its usual time. Requests share one if they are refused while it runs, and at the
// other tests' cost, several logins fit between the first refusal and the last.
const usualCost = "--bcrypt-cost=10"

func TestStreamsShareALogin(t *testing.T) {
	withPassword(t, func(f *fixture, b *etcdbackend.Backend) {
		leases := slices.Repeat(acquireMany(f.t, b, 16), 4) // many streams, and one read
		renew := func() (logins int) {
			before := f.logins()
			for _, r := range b.ExtendBatch(f.t.Context(), leases) {
				must(f.t, r.Err)
			}
			return f.logins() - before
		}
		if n := renew(); n != 0 {
			f.t.Errorf("new streams took %d logins, want none", n)
		}
		f.revokeTokens()
		if n := renew(); n == 0 || n > 3 {
			f.t.Errorf("a revoked token took %d logins, want 1 to 3", n)
		}
	}, usualCost)
}

// After an election, a Client grants and revokes many leases at once.
func TestGrantsShareALogin(t *testing.T) {
	withPassword(t, func(f *fixture, b *etcdbackend.Backend) {
		f.revokeTokens()
		before := f.logins()
		acquireMany(f.t, b, 50)
		if n := f.logins() - before; n > 3 {
			f.t.Errorf("50 calls took %d logins, want at most 3", n)
		}
	}, usualCost)
}

func TestCloseRevokesLeasesWithARefusedToken(t *testing.T) {
	withPassword(t, func(f *fixture, b *etcdbackend.Backend) {
		t := f.t
		must(t, b.Release(t.Context(), acquire(t, b, try("k")))) // its lease is kept for reuse
		f.revokeTokens()
		must(t, b.Close())
		resp, err := f.admin.Leases(t.Context())
		must(t, err)
		if len(resp.Leases) != 0 {
			t.Errorf("Close has left %d leases", len(resp.Leases))
		}
	})
}

// A member that has restarted refuses a token which the others still accept. So a hedge succeeds while the
// first copy logs in. Unless that login finishes, every later request to the member starts another.
func TestLoginOutlivesTheRequestThatAHedgeHasAnswered(t *testing.T) {
	t.Parallel()
	f := private(t)
	f.enableAuth()
	var refuseNext, refused atomic.Bool
	var replyTime atomic.Int64
	resume, login := make(chan struct{}), make(chan error, 1)
	restartedMember := func(
		ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, send grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		if refuseNext.Swap(false) {
			refused.Store(true)
			return rpctypes.ErrGRPCInvalidAuthToken
		}
		if method != pb.Auth_Authenticate_FullMethodName || !refused.Swap(false) {
			time.Sleep(time.Duration(replyTime.Load()))
			return send(ctx, method, req, reply, conn, opts...)
		}
		<-resume
		err := send(ctx, method, req, reply, conn, opts...)
		login <- err
		return err
	}
	b := f.dialAsWriter(grpc.WithChainUnaryInterceptor(restartedMember))
	for _, reply := range []time.Duration{0, 400 * time.Millisecond} { // the second allows for two hedges
		replyTime.Store(int64(reply))
		refuseNext.Store(true)
		must(t, errOf(b.Inspect(t.Context(), "k")))
		time.Sleep(reply) // until the last hedge has its reply too
		resume <- struct{}{}
		must(t, servertest.Receive(t, login))
	}
}

func TestDeniedRenewalsLogInOnce(t *testing.T) {
	withPassword(t, func(f *fixture, b *etcdbackend.Backend) {
		t := f.t
		lease := acquire(t, b, try("k"))
		must(t, errOf(f.admin.UserRevokeRole(t.Context(), "writer", "writer")))
		before := f.logins()
		for range 10 {
			wantPermanent(t, errOf(b.Extend(t.Context(), lease)), "permission")
		}
		if n := f.logins() - before; n > 1 {
			t.Errorf("ten denials took %d logins, want at most 1", n)
		}
	})
}

func TestCallsThatAwaitARestartShareALogin(t *testing.T) {
	servertest.Long(t)
	withPassword(t, func(f *fixture, b *etcdbackend.Backend) {
		t := f.t
		must(t, f.server.Shutdown(t.Context()))
		started := make(chan error, 1)
		go func() { started <- f.server.Start(t.Context()) }()
		acquireMany(t, b, 50)
		must(t, servertest.Receive(t, started))
		if n := f.logins(); n > 3 {
			t.Errorf("50 calls took %d logins, want at most 3", n)
		}
	})
}

func TestWaiterOutlivesItsToken(t *testing.T) {
	servertest.Long(t)
	withPassword(t, func(f *fixture, b *etcdbackend.Backend) {
		const ttl = 3 * time.Second
		t, holder := f.t, open(f.t, f.urlAs("root"))
		lease := acquire(t, holder, try("k"))
		done := enqueue(t.Context(), t, b, requestFor("k", ttl))
		f.revokeTokens()
		time.Sleep(2 * ttl)
		must(t, holder.Release(t.Context(), lease))
		must(t, servertest.Receive(t, done))
	})
}

func TestLoginGetsPastAFrozenMember(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	f := private(t)
	f.enableAuth()
	var on atomic.Bool
	var logins atomic.Int32
	b := f.dialAsWriter(intercept(&on, func(ctx context.Context, _ *pb.AuthenticateRequest, send sender) error {
		if logins.Add(1) <= 2 { // that of the keepalive, and that of its read
			return hang(ctx)
		}
		return send(ctx)
	}))
	lease := acquire(t, b, try("k"))
	f.revokeTokens()
	on.Store(true)
	must(t, errOf(b.Extend(t.Context(), lease)))
}

// busyAuth refuses each password after a delay.
type busyAuth struct {
	pb.UnimplementedAuthServer
	delay time.Duration
}

func (a busyAuth) Authenticate(context.Context, *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	time.Sleep(a.delay)
	return nil, rpctypes.ErrGRPCAuthFailed
}

func TestFirstLoginOutlastsTheDialTimeout(t *testing.T) {
	t.Parallel()
	server := grpc.NewServer()
	pb.RegisterAuthServer(server, busyAuth{delay: 1500 * time.Millisecond})
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()
	err = openError(t, "etcd://user:s3cret@"+listener.Addr().String()+"?dial_timeout=1s")
	if !errors.Is(err, rpctypes.ErrAuthFailed) {
		t.Errorf("got %v, want the server's reply", err)
	}
}

// gatewayKey marks the streams that the application's interceptor has seen.
type gatewayKey struct{}

// gateway refuses keepalive streams without that mark.
type gateway struct{}

func (gateway) RequireTransportSecurity() bool { return false }

func (gateway) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	info, _ := credentials.RequestInfoFromContext(ctx)
	if info.Method == pb.Lease_LeaseKeepAlive_FullMethodName && ctx.Value(gatewayKey{}) == nil {
		return nil, errors.New("the gateway's header is missing")
	}
	return map[string]string{}, nil
}

func TestStreamsPassAnInterceptorThatTheyNeed(t *testing.T) {
	t.Parallel()
	f := private(t)
	f.enableAuth()
	exercise(t, f.dialAsWriter(grpc.WithPerRPCCredentials(gateway{}), grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		return open(context.WithValue(ctx, gatewayKey{}, true), desc, cc, method, opts...)
	})))
}
