// Package pgerr classifies the errors of PostgreSQL, its poolers and its drivers. It imports no driver.
package pgerr

import (
	"cmp"
	"database/sql/driver"
	"errors"
	"io"
	"net"
	"strings"

	"github.com/locker/locker/internal/backend/sqlerr"
)

// kinds is keyed by a SQLSTATE or by its class, the first two characters. The names are those of
// "PostgreSQL Error Codes" in the server's manual.
var kinds = map[string]sqlerr.Kind{
	"08":    sqlerr.Disconnected,      // connection_exception
	"25006": sqlerr.ReadOnly,          // read_only_sql_transaction
	"25P03": sqlerr.Disconnected,      // idle_in_transaction_session_timeout
	"25P04": sqlerr.Disconnected,      // transaction_timeout
	"26000": sqlerr.PreparedStatement, // invalid_sql_statement_name
	"3F000": sqlerr.MissingTable,      // invalid_schema_name
	"40001": sqlerr.RolledBack,        // serialization_failure
	"40003": sqlerr.Interrupted,       // statement_completion_unknown
	"40P01": sqlerr.RolledBack,        // deadlock_detected
	"42501": sqlerr.Denied,            // insufficient_privilege
	"42P01": sqlerr.MissingTable,      // undefined_table
	"42P05": sqlerr.PreparedStatement, // duplicate_prepared_statement
	"53":    sqlerr.Busy,              // insufficient_resources: disk, memory or connections
	"55P03": sqlerr.Busy,              // lock_not_available
	"57":    sqlerr.Disconnected,      // operator_intervention
	"57014": sqlerr.Interrupted,       // query_canceled
	"57P03": sqlerr.Busy,              // cannot_connect_now
	"58":    sqlerr.Interrupted,       // system_error
}

// Code returns the SQLSTATE of an error that the server sent, or "". It restores one that PgBouncer has
// replaced; see serverCode.
func Code(err error) string {
	if e, ok := asServerError(err); ok {
		return serverCode(e)
	}
	return ""
}

// Classify returns the kind of err. It returns Other for nil and for a context's error.
func Classify(err error) sqlerr.Kind {
	reply, ok := asServerError(err)
	if !ok || len(reply.SQLState()) != 5 {
		return Network(err)
	}
	code := serverCode(reply)
	switch {
	case code == protocolViolation: // unlike the rest of its class, it need not be an outage
		return proxyKind(reply)
	case code == "42501" && strings.Contains(reply.Error(), "row-level security"):
		return sqlerr.RowSecurity
	}
	return cmp.Or(kinds[code], kinds[code[:2]], proxyKind(reply))
}

// Network returns the kind of an error that did not come from the server.
func Network(err error) sqlerr.Kind {
	if err == nil {
		return sqlerr.Other
	}
	op, isNet := errors.AsType[*net.OpError](err)
	_, isDNS := errors.AsType[*net.DNSError](err)
	switch {
	case isDNS, isNet && op.Op == "dial":
		return sqlerr.Unreachable
	case isNet && op.Op != "remote error", // not a TLS alert
		errors.Is(err, driver.ErrBadConn), errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF),
		strings.HasSuffix(err.Error(), "conn closed"):
		return sqlerr.Disconnected
	}
	return sqlerr.Other
}
