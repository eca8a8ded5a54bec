// Package pglogin tells a login that PostgreSQL has refused from other failures to connect.
package pglogin

import (
	"regexp"
	"slices"
)

// refusals are the SQLSTATEs with which a running server turns a client away. They exclude
// cannot_connect_now: a server that starts or stops may be taking part in a switchover.
var refusals = []string{
	"28000", // invalid_authorization_specification: NOLOGIN, or pg_hba.conf
	"28P01", // invalid_password
	"42501", // insufficient_privilege: no CONNECT on the database
	"53300", // too_many_connections
	"55000", // object_not_in_prerequisite_state: ALLOW_CONNECTIONS is off
}

// PgBouncer reports all its errors as protocol_violation, even that it cannot reach the server.
const protocolViolation = "08P01"

var poolerRefusal = regexp.MustCompile(`authentication failed|no such user|login rejected|no more connections`)

// serverError is implemented by pgx's errors.
type serverError interface {
	error
	SQLState() string
}

// Refused reports whether a server has replied to an attempt to connect, and has refused the login
// because of its credentials or a limit on connections. With several hosts, one refusal is enough.
func Refused(err error) bool {
	switch err := err.(type) { //nolint:errorlint // errors.As would find only the first host's error
	case serverError:
		byPooler := err.SQLState() == protocolViolation && poolerRefusal.MatchString(err.Error())
		return byPooler || slices.Contains(refusals, err.SQLState())
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(err.Unwrap(), Refused)
	case interface{ Unwrap() error }:
		return Refused(err.Unwrap())
	}
	return false
}
