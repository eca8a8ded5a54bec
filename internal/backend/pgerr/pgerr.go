// Package pgerr classifies the errors of PostgreSQL, its poolers and its drivers. It imports no driver.
package pgerr

import (
	"cmp"
	"database/sql/driver"
	"errors"
	"io"
	"net"
	"strings"
)

// Kind says what an error means for the statement and for its connection.
type Kind int

// The kinds of errors.
const (
	Other             Kind = iota // a mistake in the configuration, or an unknown error
	RolledBack                    // a concurrent statement won; this one had no effect and can be repeated
	Busy                          // the server rejected the statement or the login for now
	ReadOnly                      // the server rejected a write, and is probably a former primary
	Unreachable                   // no connection could be made
	Interrupted                   // the statement was stopped, possibly after it took effect
	Disconnected                  // the connection ended, so the outcome is unknown
	MissingTable                  // a table, sequence or schema does not exist
	Denied                        // the role lacks a privilege
	RowSecurity                   // a row-level security policy rejected a write
	PreparedStatement             // a transaction pooler has separated a statement from its session
)

// Outage reports whether the same call may succeed later without a change of configuration.
func (k Kind) Outage() bool { return k >= RolledBack && k <= Disconnected }

// Refused reports whether the statement definitely had no effect.
func (k Kind) Refused() bool { return k != Other && k != Interrupted && k != Disconnected }

// kinds is keyed by a SQLSTATE or by its class, the first two characters. The names are those of
// "PostgreSQL Error Codes" in the server's manual.
var kinds = map[string]Kind{
	"08":    Disconnected,      // connection_exception
	"25006": ReadOnly,          // read_only_sql_transaction
	"25P03": Disconnected,      // idle_in_transaction_session_timeout
	"25P04": Disconnected,      // transaction_timeout
	"26000": PreparedStatement, // invalid_sql_statement_name
	"3F000": MissingTable,      // invalid_schema_name
	"40001": RolledBack,        // serialization_failure
	"40003": Interrupted,       // statement_completion_unknown
	"40P01": RolledBack,        // deadlock_detected
	"42501": Denied,            // insufficient_privilege
	"42P01": MissingTable,      // undefined_table
	"42P05": PreparedStatement, // duplicate_prepared_statement
	"53":    Busy,              // insufficient_resources: disk, memory or connections
	"55P03": Busy,              // lock_not_available
	"57":    Disconnected,      // operator_intervention
	"57014": Interrupted,       // query_canceled
	"57P03": Busy,              // cannot_connect_now
	"58":    Interrupted,       // system_error
}

// serverError is implemented by the errors of pgx and lib/pq.
type serverError interface {
	error
	SQLState() string
}

// Code returns the SQLSTATE of an error that the server sent, or "". It restores one that PgBouncer has
// replaced; see serverCode.
func Code(err error) string {
	if e, ok := errors.AsType[serverError](err); ok {
		return serverCode(e)
	}
	return ""
}

// Classify returns the kind of err. It returns Other for nil and for a context's error.
func Classify(err error) Kind {
	reply, ok := errors.AsType[serverError](err)
	if !ok || len(reply.SQLState()) != 5 {
		return Network(err)
	}
	code := serverCode(reply)
	switch {
	case code == protocolViolation: // unlike the rest of its class, it need not be an outage
		return proxyKind(reply)
	case code == "42501" && strings.Contains(reply.Error(), "row-level security"):
		return RowSecurity
	}
	return cmp.Or(kinds[code], kinds[code[:2]], proxyKind(reply))
}

// Network returns the kind of an error that did not come from the server.
func Network(err error) Kind {
	if err == nil {
		return Other
	}
	op, isNet := errors.AsType[*net.OpError](err)
	_, isDNS := errors.AsType[*net.DNSError](err)
	switch {
	case isDNS, isNet && op.Op == "dial":
		return Unreachable
	case isNet && op.Op != "remote error", // not a TLS alert
		errors.Is(err, driver.ErrBadConn), errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF),
		strings.HasSuffix(err.Error(), "conn closed"):
		return Disconnected
	}
	return Other
}
