package faultnet

import (
	"bytes"
	"io"
)

// Damage returns what the client receives in place of a reply.
type Damage func(reply []byte) []byte

// Truncate drops the end of a reply. It drops two bytes, because the last one may be only a newline.
func Truncate(reply []byte) []byte { return reply[:max(0, len(reply)-2)] }

const (
	badGatewayPage = "HTTP/1.1 502 Bad Gateway\r\nConnection: close\r\nContent-Length: 11\r\n\r\nBad Gateway"
	notFoundPage   = "HTTP/1.1 404 Not Found\r\nConnection: close\r\nContent-Type: text/html\r\nContent-Length: 17\r\n\r\n<h1>No route</h1>"
)

// IsHTTP reports whether a reply is plain HTTP/1.
func IsHTTP(reply []byte) bool { return bytes.HasPrefix(reply, []byte("HTTP/1.")) }

// BadGateway is the reply of a proxy that has lost its server: an error page if the protocol is plain
// HTTP/1, and otherwise nothing.
func BadGateway(reply []byte) []byte { return errorPage(reply, badGatewayPage) }

// NotFound is like BadGateway, for a proxy that has no route to the server.
func NotFound(reply []byte) []byte { return errorPage(reply, notFoundPage) }

func errorPage(reply []byte, page string) []byte {
	if !IsHTTP(reply) {
		return nil
	}
	return []byte(page)
}

// DamageReplies damages the replies that the client has yet to read, such as those that HoldReplies
// has blocked, and ends their connections. It does not affect a wrapped Locker.
func (n *Network) DamageReplies(damage Damage) {
	n.report("replies are damaged, and their connections closed")
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		var reply []byte
		for _, p := range c.down {
			reply = append(reply, p.data...)
		}
		if len(reply) == 0 {
			continue
		}
		arrival := c.down[0].flight
		c.down = nil
		if damaged := damage(reply); len(damaged) > 0 {
			c.down = append(c.down, &packet{flight: arrival, data: damaged})
		}
		c.down = append(c.down, &packet{flight: arrival, end: io.EOF})
		_ = c.real.Close()
		c.changed.Broadcast()
	}
}
