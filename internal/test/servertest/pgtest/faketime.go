package pgtest

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
)

// DialInFakeTime connects a client on a fake clock to a real PostgreSQL, without TLS. The clock stands
// still while the server works, and runs while the connection is idle. So a busy machine changes no result.
//
// The server keeps its real clock, and cannot send anything unasked. A statement must not wait for a
// client in the same bubble.
func DialInFakeTime(ctx context.Context, addr string) (net.Conn, error) {
	// The context's deadline is in fake time, which a socket would take for real.
	server, err := new(net.Dialer).DialContext(context.WithoutCancel(ctx), "tcp", addr)
	if err != nil {
		return nil, err
	}
	near, far := net.Pipe()
	go relay(far, server)
	return pipeTo{near, server.RemoteAddr()}, nil
}

// pipeTo names the server, to which pgx sends cancel requests.
type pipeTo struct {
	net.Conn
	server net.Addr
}

func (p pipeTo) RemoteAddr() net.Addr { return p.server }

// relay passes messages on until either end is closed. It reads from the server only while a reply is
// due, because a read from a socket stops the fake clock.
func relay(client, server net.Conn) {
	defer client.Close()
	defer server.Close()
	requests, replies := bufio.NewReader(client), bufio.NewReader(server)
	for first := true; ; first = false {
		request, err := readMessage(requests, !first)
		if err != nil {
			return
		}
		if _, err := server.Write(request); err != nil {
			return
		}
		if first || awaitsReply(request) {
			reply, readErr := readReply(replies)
			if _, err := client.Write(reply); err != nil || readErr != nil {
				return
			}
		}
	}
}

// readMessage reads one message. All but a client's first begin with a byte that gives their type.
func readMessage(r *bufio.Reader, typed bool) ([]byte, error) {
	const lengthSize = 4 // the length includes itself
	typeSize := 0
	if typed {
		typeSize = 1
	}
	header, err := r.Peek(typeSize + lengthSize)
	if err != nil {
		return nil, err
	}
	length := int(binary.BigEndian.Uint32(header[typeSize:]))
	if length < lengthSize {
		return nil, errors.New("pgtest: malformed message")
	}
	message := make([]byte, typeSize+length)
	_, err = io.ReadFull(r, message)
	return message, err
}

// awaitsReply reports whether a request is a Sync, a Query or a password.
func awaitsReply(request []byte) bool {
	return request[0] == 'S' || request[0] == 'Q' || request[0] == 'p'
}

// readReply reads messages until it is the client's turn. With an error, it returns those that came before.
func readReply(r *bufio.Reader) (reply []byte, _ error) {
	for {
		message, err := readMessage(r, true)
		if err != nil {
			return reply, err
		}
		reply = append(reply, message...)
		if readyForQuery := message[0] == 'Z'; readyForQuery || isChallenge(message) {
			return reply, nil
		}
	}
}

// isChallenge reports whether a message asks for a password, or for the next step of SCRAM.
func isChallenge(message []byte) bool {
	const ok, scramFinal = 0, 12
	if message[0] != 'R' {
		return false
	}
	code := binary.BigEndian.Uint32(message[5:])
	return code != ok && code != scramFinal
}
