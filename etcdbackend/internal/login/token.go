package login

import (
	"context"
	"errors"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/rpc"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
)

// Token decides when a client's auth token is replaced. The client library stores and sends it.
type Token struct {
	client *clientv3.Client
	logins *group
	// eachLogsIn means that every request with a stale token makes a login of its own. That is so on the
	// application's client, which Share must not change.
	eachLogsIn bool

	bare    atomic.Bool // streams bypass the client's interceptors, one of which would log in
	doubted atomic.Bool // the token may be stale, and no login has had a definite result since
	denied  atomic.Bool // a request has been denied
}

// NewToken returns the Token of a client. Its logins run behind gate.
func NewToken(client *clientv3.Client, gate *backend.Gate) *Token {
	hasPassword := client.Password != ""
	_, shared := client.Auth.(sharedAuth)
	t := &Token{client: client, eachLogsIn: hasPassword && !shared}
	t.logins = &group{client: client, gate: gate, send: t.logIn}
	t.bare.Store(hasPassword)
	return t
}

// logIn opens a stream that ends with ctx, because the library has no call that only replaces its token.
func (t *Token) logIn(ctx context.Context) result {
	_, err := pb.NewLeaseClient(t.client.ActiveConnection()).LeaseKeepAlive(ctx)
	if ctx.Err() == nil && !transient(err) {
		t.doubted.Store(false)
	}
	return result{err: err}
}

func transient(err error) bool { return errors.Is(rpc.Classify(err), locker.ErrUnavailable) }

// OpenKeepalives opens a stream with the present token. It ends with ctx.
func (t *Token) OpenKeepalives(ctx context.Context) (pb.Lease_LeaseKeepAliveClient, error) {
	conn := t.client.ActiveConnection()
	if t.bare.Load() {
		return pb.NewLeaseClient(bareConn{conn}).LeaseKeepAlive(ctx)
	}
	return pb.NewLeaseClient(conn).LeaseKeepAlive(ctx)
}

// UseInterceptors makes all further streams pass the client's interceptors, at the cost of a login each.
// It reports whether that is a change.
func (t *Token) UseInterceptors() bool { return t.bare.Swap(false) }

// Refused reports whether Replace may help after a new stream has failed with err.
func (t *Token) Refused(err error) bool {
	missing := errors.Is(err, rpctypes.ErrUserEmpty) // authentication was off at the last login
	return t.bare.Load() && (missing || rpc.StaleToken(err))
}

// Replace logs in, or waits for the login that is running.
func (t *Token) Replace(ctx context.Context) error {
	t.Doubt()
	return t.logins.do(ctx).err
}

// EachLogsIn implements [rpc.Token].
func (t *Token) EachLogsIn() bool { return t.eachLogsIn }

// Doubt implements [rpc.Token].
func (t *Token) Doubt() {
	if t.eachLogsIn {
		t.doubted.Store(true)
	}
}

// NoteDenial implements [rpc.Token]. If authentication was off at the last login, there is no token, and
// the server takes a client certificate's name for the user. So the first denial causes a login.
func (t *Token) NoteDenial() {
	if t.client.Password != "" && !t.denied.Swap(true) {
		t.doubted.Store(true)
	}
}

// Await implements [rpc.Token]. If the login is denied, it lets the request find that out for itself.
func (t *Token) Await(ctx context.Context) bool {
	for t.doubted.Load() && transient(t.logins.do(ctx).err) {
		if !pace.Sleep(ctx, repeatPause) {
			break
		}
	}
	return ctx.Err() == nil
}
