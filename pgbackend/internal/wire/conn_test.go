package wire

import (
	"errors"
	"net"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/locker/locker/internal/backend/pgerr"
)

// exchange sends one statement to a fake server, which replies with messages and hangs up.
func exchange(t *testing.T, messages ...pgproto3.BackendMessage) (*Conn, *Reply) {
	t.Helper()
	client, socket := net.Pipe()
	defer socket.Close()
	c := start(&pgconn.HijackedConn{Conn: client, Frontend: pgproto3.NewFrontend(client, client)}, nil)
	t.Cleanup(c.Close)
	reply := c.Send("SELECT true")
	server := pgproto3.NewBackend(socket, socket)
	if _, err := server.Receive(); err != nil {
		t.Fatal(err)
	}
	for _, m := range messages {
		server.Send(m)
	}
	if err := server.Flush(); err != nil {
		t.Fatal(err)
	}
	return c, reply
}

func TestReplyWithoutRow(t *testing.T) {
	_, reply := exchange(t, &pgproto3.ReadyForQuery{TxStatus: 'I'})
	if err := reply.Scan(t.Context(), new(bool)); !errors.Is(err, ErrUnexpectedReply) {
		t.Errorf("got %v, want ErrUnexpectedReply", err)
	}
}

func TestFatalErrors(t *testing.T) {
	for fatal, exited := range map[*pgproto3.ErrorResponse]bool{
		{Severity: "ВАЖНО", SeverityUnlocalized: "FATAL", Code: "57P01"}: true,
		{Severity: "FATAL", Code: "08P01"}:                               false, // from a pooler
	} {
		c, reply := exchange(t, &pgproto3.DataRow{Values: [][]byte{[]byte("t")}}, fatal)
		var row bool
		err := reply.Scan(t.Context(), &row)
		if !row || !errors.Is(err, ErrEnded) || pgerr.Code(err) != fatal.Code || c.Exited() != exited {
			t.Errorf("%s: row %t, error %v, exited %t", fatal.Code, row, err, c.Exited())
		}
		if late := c.Send("SELECT true"); late.Sent() || !errors.Is(late.Wait(t.Context()), ErrEnded) {
			t.Errorf("%s: a statement was sent after the end", fatal.Code)
		}
	}
}

// Without Pipeline, a statement waits for the previous reply, and SendFirst overtakes it.
func TestOneStatementInFlight(t *testing.T) {
	client, socket := net.Pipe()
	c := start(&pgconn.HijackedConn{Conn: client, Frontend: pgproto3.NewFrontend(client, client)}, nil)
	defer c.Close()
	defer socket.Close()
	if first, second := c.Send("in flight"), c.Send("release"); !first.Sent() || second.Sent() {
		t.Errorf("Sent is %t and %t, want true only for the statement in flight", first.Sent(), second.Sent())
	}
	c.SendFirst("renewal")
	server := pgproto3.NewBackend(socket, socket)
	for _, want := range []string{"in flight", "renewal", "release"} {
		message, err := server.Receive()
		if got, ok := message.(*pgproto3.Query); !ok || got.String != want {
			t.Fatalf("received %v, %v; want %q", message, err, want)
		}
		server.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
		if err := server.Flush(); err != nil {
			t.Fatal(err)
		}
	}
}
