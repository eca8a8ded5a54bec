package faultnet

import (
	"net"
	"sync"
)

// Admit is asked before each dial. Unless it fails, done is called when the server's side of the
// connection has been closed, which a fault can delay beyond the client's Close.
type Admit func() (done func(), err error)

// NewLimitedNetwork is like NewNetwork, but asks admit before each dial.
func NewLimitedNetwork(admit Admit) *Network {
	n := NewNetwork()
	n.admit = admit
	return n
}

// dialAdmitted calls dial if the Network may have another connection.
func (n *Network) dialAdmitted(dial func() (net.Conn, error)) (net.Conn, error) {
	if n.admit == nil {
		return dial()
	}
	done, err := n.admit()
	if err != nil {
		return nil, err
	}
	conn, err := dial()
	if err != nil {
		done()
		return nil, err
	}
	return admittedConn{conn, sync.OnceFunc(done)}, nil
}

type admittedConn struct {
	net.Conn
	done func()
}

func (c admittedConn) Close() error {
	defer c.done()
	return c.Conn.Close()
}

// asTCP returns the TCP connection behind a real one, if there is one.
func asTCP(conn net.Conn) (*net.TCPConn, bool) {
	if admitted, ok := conn.(admittedConn); ok {
		conn = admitted.Conn
	}
	tcp, ok := conn.(*net.TCPConn)
	return tcp, ok
}
