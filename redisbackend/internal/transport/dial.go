package transport

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
)

// DialFunc makes a connection.
type DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// WithTLS adds TLS to dial. It calls current for each connection. Unless the result names a server,
// the certificate must be valid for the dialed host or for one of aliases. Hosted clusters announce
// their nodes by IP address, but present the certificate of their endpoint.
func WithTLS(dial DialFunc, current func() *tls.Config, aliases []string) DialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		config := current()
		connect := func(name string) (net.Conn, error) {
			conn, err := dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return handshake(ctx, conn, config, name)
		}
		host, _, _ := net.SplitHostPort(addr)
		conn, err := connect(cmp.Or(config.ServerName, host))
		if mismatch, ok := errors.AsType[x509.HostnameError](err); ok && config.ServerName == "" {
			for _, alias := range aliases {
				if mismatch.Certificate.VerifyHostname(alias) == nil {
					return connect(alias)
				}
			}
		}
		return conn, err
	}
}

func handshake(ctx context.Context, conn net.Conn, config *tls.Config, name string) (net.Conn, error) {
	config = config.Clone()
	config.ServerName = name
	secured := tls.Client(conn, config)
	err := secured.HandshakeContext(ctx)
	if err == nil {
		return secured, nil
	}
	_ = conn.Close()
	if isTimeout(err) {
		err = fmt.Errorf("TLS handshake (if the server does not use TLS, write redis://): %w", ErrTimeout)
	}
	return nil, err
}
