package kubebackend

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"time"
)

// pingAfter is how long an HTTP/2 connection may be silent before a ping, and then before it is
// closed. Together that leaves time for a renewal on a new connection at the default TTL.
const pingAfter = 3 * time.Second

const connectTimeout = 10 * time.Second

// transport is the RoundTripper of a Backend that was opened by URL. Kubernetes rotates the token
// and the certificate authority, so it reads one for each request and the other for each connection.
type transport struct {
	*http.Transport
	tokenFile string
	close     func() // closes every connection, including those that are busy
}

type dialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

func newTransport(dial dialFunc, tlsConfig func() *tls.Config, tokenFile string) *transport {
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	open, closeAll := context.WithCancel(context.Background())
	dialTracked := func(ctx context.Context, network, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return trackedConn{conn, context.AfterFunc(open, func() { _ = conn.Close() })}, nil
	}
	t := &http.Transport{
		DialContext: dialTracked,
		DialTLSContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			return dialTLS(ctx, dialTracked, tlsConfig(), network, addr)
		},
		ForceAttemptHTTP2:   true,
		HTTP2:               &http.HTTP2Config{SendPingTimeout: pingAfter, PingTimeout: pingAfter},
		MaxIdleConnsPerHost: 32,
		IdleConnTimeout:     0, // none, because a new connection may be refused
	}
	return &transport{Transport: t, tokenFile: tokenFile, close: func() {
		t.CloseIdleConnections()
		closeAll()
	}}
}

func dialTLS(ctx context.Context, dial dialFunc, config *tls.Config, network, addr string) (net.Conn, error) {
	host, _, _ := net.SplitHostPort(addr)
	config.ServerName, config.NextProtos = cmp.Or(config.ServerName, host), []string{"h2", "http/1.1"}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	raw, err := dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	conn := tls.Client(raw, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		return nil, err
	}
	return conn, nil
}

type trackedConn struct {
	net.Conn
	untrack func() bool
}

func (c trackedConn) Close() error {
	c.untrack()
	return c.Conn.Close()
}

func (t *transport) RoundTrip(req *http.Request) (*http.Response, error) {
	if t.tokenFile != "" {
		token, err := readToken(t.tokenFile)
		if err != nil {
			return nil, err
		}
		req = req.Clone(req.Context())
		req.Header.Set("Authorization", "Bearer "+token)
	}
	return t.Transport.RoundTrip(req)
}

func readToken(file string) (string, error) {
	token, err := os.ReadFile(file)
	if pathErr, ok := err.(*os.PathError); ok { //nolint:errorlint // ReadFile returns it unwrapped
		pathErr.Path = "the token file" // the parameter may hold the token itself by mistake
		return "", fmt.Errorf("cannot %w", err)
	}
	return strings.TrimSpace(string(token)), err
}
