// Package pglogin tells a login that PostgreSQL has refused from other failures to connect.
package pglogin

import (
	"context"
	"errors"
	"net"
	"regexp"
	"slices"
	"syscall"

	"github.com/locker/locker/internal/backend/pgerr"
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

// poolerRefusals are the messages of refusals by SQLSTATE. A pooler uses the same code for other errors,
// even if it cannot reach the server.
var poolerRefusals = map[string]*regexp.Regexp{
	// PgBouncer: src/client.c.
	"08P01": regexp.MustCompile(`authentication failed|no such user|login rejected|no more connections|client connections exceeded`),
	// Supavisor: its FAQ, and messages that its users have reported.
	"XX000": regexp.MustCompile(`(?i)max client(s| connections) reached|too many authentication`),
}

// Refused reports whether a server has replied to an attempt to connect, and has refused the login
// because of its credentials or a limit on connections. With several hosts, none may be unreachable,
// because that one could be the new primary.
func Refused(err error) bool {
	errs := split(err)
	return slices.ContainsFunc(errs, isRefusal) && !slices.ContainsFunc(errs, isUnreachable)
}

// split returns the error of each address that was tried.
func split(err error) (errs []error) {
	joined, ok := errors.AsType[interface {
		error
		Unwrap() []error
	}](err)
	if !ok {
		return []error{err}
	}
	for _, part := range joined.Unwrap() {
		errs = append(errs, split(part)...)
	}
	return errs
}

func isRefusal(err error) bool {
	code := pgerr.Code(err)
	if message, ok := poolerRefusals[code]; ok {
		return message.MatchString(err.Error())
	}
	return slices.Contains(refusals, code)
}

func isUnreachable(err error) bool {
	if isRefusal(err) || lacksIPv6(err) {
		return false
	}
	return errors.Is(err, context.DeadlineExceeded) || pgerr.Classify(err).Outage()
}

// lacksIPv6 reports whether a dial has failed as it always does if a name has addresses of both kinds,
// and only IPv4 works. The name localhost often does. Such an address is not another host.
func lacksIPv6(err error) bool {
	dial, ok := errors.AsType[*net.OpError](err)
	if !ok || dial.Op != "dial" {
		return false
	}
	addr, ok := dial.Addr.(*net.TCPAddr)
	if !ok || addr.IP.To4() != nil {
		return false
	}
	noRoute := errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, syscall.EADDRNOTAVAIL)
	return noRoute || addr.IP.IsLoopback()
}
