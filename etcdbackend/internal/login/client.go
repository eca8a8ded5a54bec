package login

import (
	"context"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/rpc"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
)

// repeatPause precedes each repeat of a login. It keeps the load low while no member has a leader.
const repeatPause = 100 * time.Millisecond

// ErrNoReply means that a login has timed out.
var ErrNoReply = fmt.Errorf("%w: no reply to the login", locker.ErrUnavailable)

// firstKey marks a client's own context, in which it makes no request but its first login.
type firstKey struct{}

// NewClient is clientv3.New with a first login that gets past members that cannot serve it, and waits
// for a busy one. The client lives until lifetime ends.
func NewClient(lifetime context.Context, config clientv3.Config) (*clientv3.Client, error) {
	config.Context = context.WithValue(lifetime, firstKey{}, true)
	config.DialOptions = append(slices.Clip(config.DialOptions), grpc.WithChainUnaryInterceptor(firstLogin(config.DialTimeout)))
	config.DialTimeout = timeout
	return clientv3.New(config)
}

// firstLogin repeats the first login after transient errors. gRPC sends each repeat to the next member.
//
// After dialTimeout, it only waits for a login that a member has received. The member checks the password
// even if the client leaves, so a fleet that gave up and tried again would never get in.
func firstLogin(dialTimeout time.Duration) grpc.UnaryClientInterceptor {
	deadline := time.Now().Add(dialTimeout)
	return func(
		ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, send grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		if ctx.Value(firstKey{}) == nil {
			return send(ctx, method, req, reply, conn, opts...)
		}
		ctx = clientv3.WithRequireLeader(ctx) // or a member without a leader would let the login hang
		dialing, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()
		opts = append(slices.Clip(opts), grpc.WaitForReady(false))
		for rpc.AwaitConnection(dialing, conn) {
			err := send(ctx, method, req, reply, conn, opts...)
			if !transient(err) || !pace.Sleep(dialing, repeatPause) {
				return err
			}
		}
		return dialing.Err()
	}
}

// Share makes the concurrent logins of a client into one, until stop is called. It changes the client,
// which must therefore not be the application's, nor be in use yet.
func Share(client *clientv3.Client) (stop func()) {
	auth, gate := client.Auth, backend.NewGate()
	send := func(ctx context.Context) result {
		reply, err := auth.Authenticate(ctx, client.Username, client.Password)
		return result{reply, err}
	}
	client.Auth = sharedAuth{auth, &group{client: client, gate: gate, send: send}}
	return func() {
		gate.Close()
		gate.Wait()
	}
}

type sharedAuth struct {
	clientv3.Auth
	logins *group
}

// Authenticate is called only by the client library, with the client's own user and password.
func (a sharedAuth) Authenticate(ctx context.Context, _, _ string) (*clientv3.AuthenticateResponse, error) {
	r := a.logins.do(ctx)
	return r.reply, r.err
}
