package pglogin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"testing"
)

type reply struct{ code, text string }

func (r reply) Error() string    { return r.text }
func (r reply) SQLState() string { return r.code }

func TestRefused(t *testing.T) {
	password := reply{"28P01", "password authentication failed"}
	starting := reply{"57P03", "the database system is starting up"}
	fenced := reply{"28000", "pg_hba.conf rejects connection"}
	dial := func(ip string, err error) error {
		return &net.OpError{Op: "dial", Addr: &net.TCPAddr{IP: net.ParseIP(ip)}, Err: err}
	}
	for _, c := range []struct {
		err  error
		want bool
	}{
		{fmt.Errorf("connect: %w", password), true},
		{errors.Join(starting, fenced), false},
		{errors.Join(errors.New("server refused TLS connection"), password), true},
		{errors.Join(fenced, context.DeadlineExceeded), false},
		{errors.Join(fenced, io.ErrUnexpectedEOF), false},
		{errors.Join(&net.DNSError{}, fenced), false},
		{errors.Join(fenced, reply{"08P01", "pgbouncer cannot connect to server"}), false},
		{errors.Join(fmt.Errorf("connect: %w", errors.Join(fenced, fenced)), dial("192.0.2.1", syscall.ECONNREFUSED)), false},
		{errors.Join(dial("2001:db8::1", syscall.ECONNREFUSED), fenced), false},
		{errors.Join(dial("2001:db8::1", syscall.ENETUNREACH), password), true},
		{errors.Join(dial("::1", syscall.ECONNREFUSED), password), true},
		{reply{"08P01", "client connections exceeded (max_db_client_connections)"}, true},
		{reply{"XX000", "Max client connections reached"}, true},
		{reply{"XX000", "(EMAXCONNSESSION) max clients reached in session mode"}, true},
		{reply{"XX000", "Circuit breaker open: Too many authentication errors"}, true},
		{reply{"XX000", "Circuit breaker open: Unable to establish connection to upstream database"}, false},
		{reply{"53300", "sorry, too many clients already"}, true},
		{reply{"08P01", "SASL authentication failed"}, true},
		{reply{"08P01", "no more connections allowed (max_client_conn)"}, true},
		{reply{"08P01", "pgbouncer cannot connect to server"}, false},
		{reply{"3D000", "the database does not exist"}, false},
		{errors.Join(starting, io.EOF), false},
		{context.DeadlineExceeded, false},
		{nil, false},
	} {
		if got := Refused(c.err); got != c.want {
			t.Errorf("Refused(%v) = %v, want %v", c.err, got, c.want)
		}
	}
}
