package etcdbackend

import (
	"context"
	"errors"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/rpc"
	"github.com/locker/locker/internal/pace"
)

// loginPause precedes each repeat of a login. It keeps the load low while no member has a leader.
const loginPause = 100 * time.Millisecond

// firstLoginKey marks a client's own context, in which it makes no request but its first login.
type firstLoginKey struct{}

// logIn is clientv3.New with a login that gets past members that cannot serve it. The client lives
// until lifetime ends.
func logIn(lifetime context.Context, config clientv3.Config) (*clientv3.Client, error) {
	config.Context = context.WithValue(lifetime, firstLoginKey{}, true)
	config.DialOptions = append(slices.Clip(config.DialOptions), grpc.WithChainUnaryInterceptor(repeatFirstLogin))
	return clientv3.New(config)
}

// repeatFirstLogin repeats the first login after transient errors, until the dial timeout. gRPC sends
// each repeat to the next member. Later logins are part of a request, which [rpc.Retry] repeats.
func repeatFirstLogin(
	ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, send grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if ctx.Value(firstLoginKey{}) == nil {
		return send(ctx, method, req, reply, conn, opts...)
	}
	ctx = clientv3.WithRequireLeader(ctx) // or a member without a leader would let the login hang
	for {
		err := send(ctx, method, req, reply, conn, opts...)
		transient := errors.Is(rpc.Classify(err), locker.ErrUnavailable)
		if !transient || !pace.Sleep(ctx, loginPause) {
			return err
		}
	}
}
