package s3backend

import (
	"context"
	"net"
	"net/http"
)

// connections controls the connections of a client.
type connections struct {
	closeIdle func()
	closeAll  func() // includes those that are still being opened
}

// borrowed leaves the connections of the application's client alone.
var borrowed = connections{closeIdle: func() {}, closeAll: func() {}}

// own takes control of a transport that has not been used yet.
func own(t *http.Transport) connections {
	open, closeOpen := context.WithCancel(context.Background())
	dial := t.DialContext
	t.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return ownedConn{conn, context.AfterFunc(open, func() { _ = conn.Close() })}, nil
	}
	return connections{closeIdle: t.CloseIdleConnections, closeAll: func() {
		t.CloseIdleConnections()
		closeOpen()
	}}
}

type ownedConn struct {
	net.Conn
	forget func() bool
}

func (c ownedConn) Close() error {
	c.forget()
	return c.Conn.Close()
}
