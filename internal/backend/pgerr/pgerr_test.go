package pgerr

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"testing"

	"github.com/locker/locker/internal/backend/sqlerr"
	"github.com/jackc/pgx/v5/pgconn"
)

func TestClassify(t *testing.T) {
	server := func(code, message string) error {
		return fmt.Errorf("wrapped: %w", &pgconn.PgError{Severity: "ERROR", Code: code, Message: message})
	}
	for _, c := range []struct {
		err             error
		kind            sqlerr.Kind
		outage, refused bool
	}{
		{nil, sqlerr.Other, false, false},
		{context.DeadlineExceeded, sqlerr.Other, false, false},
		{server("28P01", "password authentication failed"), sqlerr.Other, false, false},
		{server("08P01", "SASL authentication failed"), sqlerr.Other, false, false},
		{server("08P01", "no more connections allowed (max_client_conn)"), sqlerr.Busy, true, true},
		{server("08P01", "query_wait_timeout"), sqlerr.Busy, true, true},
		{server("08P01", "query_timeout"), sqlerr.Disconnected, true, false},
		{server("08P01", "server conn crashed?"), sqlerr.Disconnected, true, false},
		{server("08006", "connection failure"), sqlerr.Disconnected, true, false},
		{server("40001", "could not serialize access"), sqlerr.RolledBack, true, true},
		{server("40003", "result is ambiguous"), sqlerr.Interrupted, true, false},
		{server("53100", "could not extend file"), sqlerr.Busy, true, true},
		{server("53300", "too many clients"), sqlerr.Busy, true, true},
		{server("57014", "canceling statement"), sqlerr.Interrupted, true, false},
		{server("57P01", "terminating connection"), sqlerr.Disconnected, true, false},
		{server("57P03", "the database system is starting up"), sqlerr.Busy, true, true},
		{server("25006", "cannot execute UPDATE in a read-only transaction"), sqlerr.ReadOnly, true, true},
		{server("42501", "permission denied for table"), sqlerr.Denied, false, true},
		{server("42501", "new row violates row-level security policy"), sqlerr.RowSecurity, false, true},
		{server("42P01", "relation does not exist"), sqlerr.MissingTable, false, true},
		{server("26000", "prepared statement does not exist"), sqlerr.PreparedStatement, false, true},
		{&net.OpError{Op: "dial", Err: errors.New("connection refused")}, sqlerr.Unreachable, true, true},
		{&net.OpError{Op: "read", Err: errors.New("connection reset")}, sqlerr.Disconnected, true, false},
		{&net.OpError{Op: "remote error", Err: errors.New("tls: bad certificate")}, sqlerr.Other, false, false},
		{io.ErrUnexpectedEOF, sqlerr.Disconnected, true, false},
	} {
		if kind := Classify(c.err); kind != c.kind || kind.Outage() != c.outage || kind.Refused() != c.refused {
			t.Errorf("%v: kind %d, outage %t, refused %t; want %d, %t, %t", c.err, kind, kind.Outage(), kind.Refused(), c.kind, c.outage, c.refused)
		}
	}
}
