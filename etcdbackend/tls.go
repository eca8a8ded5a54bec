package etcdbackend

import (
	"context"
	"crypto/tls"
	"net"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/locker/locker/internal/backend/urlparam"
)

// useTLS makes the client read the certificate files for each connection.
func useTLS(config *clientv3.Config, files urlparam.TLS) error {
	current, err := files.Reloader()
	if err != nil {
		return err
	}
	config.TLS = current()
	// The client applies DialOptions last, so these credentials replace those that it derives from TLS.
	creds := reloadingCredentials{credentials.NewTLS(config.TLS), current}
	config.DialOptions = append(config.DialOptions, grpc.WithTransportCredentials(creds))
	return nil
}

// reloadingCredentials are TLS credentials that get a new configuration for each handshake.
type reloadingCredentials struct {
	credentials.TransportCredentials
	current func() *tls.Config
}

func (c reloadingCredentials) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return credentials.NewTLS(c.current()).ClientHandshake(ctx, authority, conn)
}

func (c reloadingCredentials) Clone() credentials.TransportCredentials {
	return reloadingCredentials{c.TransportCredentials.Clone(), c.current}
}
