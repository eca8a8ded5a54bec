package login

import (
	"context"
	"errors"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/rpc"
)

// Conn returns the client's connection. Calls on it share a login if their token is refused, even on the
// application's client.
//
// Transactions cannot use it, because the application may have wrapped the client's KV. But those that
// have not been sent yet wait for that login.
func (t *Token) Conn() grpc.ClientConnInterface {
	if !t.eachLogsIn {
		return t.client.ActiveConnection()
	}
	return sharingConn{t.client.ActiveConnection(), t}
}

// sharingConn ends a call at its first refusal, before the client library can log in, and repeats it
// after the Token's login.
type sharingConn struct {
	*grpc.ClientConn
	token *Token
}

func (c sharingConn) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	untilRefused, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	cancelIfRefused := grpc.OnFinish(func(err error) {
		if err = rpctypes.Error(err); rpc.StaleToken(err) {
			cancel(err)
		}
	})
	err := c.ClientConn.Invoke(untilRefused, method, req, reply, append(slices.Clip(opts), cancelIfRefused)...)
	if err == nil || !rpc.StaleToken(context.Cause(untilRefused)) {
		return err
	}
	// Close revokes leases after it has ended the Token's logins. The client library then logs in by itself.
	if err := c.token.Replace(ctx); err != nil && !errors.Is(err, locker.ErrClosed) {
		return err
	}
	return c.ClientConn.Invoke(ctx, method, req, reply, opts...)
}
