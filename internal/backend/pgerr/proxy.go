package pgerr

import (
	"regexp"

	"github.com/locker/locker/internal/backend/sqlerr"
)

// The SQLSTATEs that proxies give to outages and to mistakes alike, such as a bad password.
const (
	protocolViolation = "08P01"
	internalError     = "XX000"
	anyCode           = ""
)

// relayedRefusals lists PostgreSQL's reasons to refuse a login for now, with their own SQLSTATEs. The
// messages are from postmaster.c, proc.c, postinit.c and miscinit.c, and follow the driver's prefix.
var relayedRefusals = []struct {
	code    string
	message *regexp.Regexp
}{
	// It is starting up, shutting down, in recovery mode, or not (yet) accepting connections.
	{"57P03", regexp.MustCompile(`^\w+: the database system is `)},
	{"53300", regexp.MustCompile(`^\w+: (sorry, too many clients|remaining connection slots are reserved)`)},
	{"53300", regexp.MustCompile(`^\w+: too many connections for (role|database) `)},
	{"53200", regexp.MustCompile(`^\w+: out of (shared )?memory`)},
}

// serverCode returns the SQLSTATE that the server has given to err. Until its first login has
// succeeded, PgBouncer before 1.20 passes on the server's refusal under a code of its own.
func serverCode(err serverError) string {
	if err.SQLState() != protocolViolation {
		return err.SQLState()
	}
	for _, refusal := range relayedRefusals {
		if refusal.message.MatchString(err.Error()) {
			return refusal.code
		}
	}
	return protocolViolation
}

// proxyOutages lists what proxies send while they cannot reach a server or have no room. An entry is
// Busy only if the proxy cannot have forwarded the statement. The first match counts.
var proxyOutages = []struct {
	code    string
	kind    sqlerr.Kind
	message *regexp.Regexp
}{
	// PgBouncer: the messages in release 1.18, and the limits in src/client.c of later ones.
	{protocolViolation, sqlerr.Busy, regexp.MustCompile(`no more connections|client connections exceeded`)},
	{protocolViolation, sqlerr.Busy, regexp.MustCompile(`cannot connect|server login|server DNS lookup failed`)},
	{protocolViolation, sqlerr.Busy, regexp.MustCompile(`query_wait_timeout|client_login_timeout|database ".*" is disabled`)},
	{protocolViolation, sqlerr.Disconnected, regexp.MustCompile(`server conn|shutting down|_timeout\b|query timeout`)},
	{protocolViolation, sqlerr.Disconnected, regexp.MustCompile(`database (removed|configuration changed)`)},

	// Pgpool-II: the messages in release 4.3. It is "unable to read message kind" if only some of its
	// servers accept a login, as while one restarts.
	{internalError, sqlerr.Disconnected, regexp.MustCompile(`failed to create a backend (\d+ )?connection|all backends are down`)},
	{internalError, sqlerr.Disconnected, regexp.MustCompile(`unable to (read|write|flush) data (from|to) (DB node|backend)`)},
	{internalError, sqlerr.Disconnected, regexp.MustCompile(`unable to read (message kind|from backend)|failed to read kind from backend`)},
	{internalError, sqlerr.Disconnected, regexp.MustCompile(`unable to forward message to frontend`)},

	// Supavisor: client_handler/error.ex, circuit_breaker.ex and errors/ in lib/supavisor. Later
	// releases start a message with a code in parentheses.
	{internalError, sqlerr.Busy, regexp.MustCompile(`(?i)\(EMAXCONN|max (clients|client connections|pools count) reached`)},
	{internalError, sqlerr.Busy, regexp.MustCompile(`\(ECHECKOUT(TIMEOUT|RETRIES)\)|(?i:unable to check out|failed to subscribe to tenant)`)},
	{internalError, sqlerr.Busy, regexp.MustCompile(`(?i)failed to retrieve database credentials|too many failed attempts to connect`)},
	{internalError, sqlerr.Busy, regexp.MustCompile(`auth_query (connection failed|secret check timed out)|connection to database not available`)},
	{internalError, sqlerr.Disconnected, regexp.MustCompile(`(?i)\(EDBHANDLEREXITED\)|DbHandler exited|connection to database closed`)},
	{internalError, sqlerr.Disconnected, regexp.MustCompile(`Internal error \(\w+\): :closed`)},

	// MaxScale: PgClientConnection, when its router cannot start a session.
	{internalError, sqlerr.Busy, regexp.MustCompile(`Session creation failed`)},

	// RDS Proxy: "Troubleshooting for RDS Proxy" in the Amazon RDS User Guide, which gives no SQLSTATEs.
	{anyCode, sqlerr.Busy, regexp.MustCompile(`Timed-out waiting to acquire database connection|too many competing requests`)},
	{anyCode, sqlerr.Busy, regexp.MustCompile(`(client connections to the|Rate of connection to) proxy exceeded`)},
	{anyCode, sqlerr.Busy, regexp.MustCompile(`Request returned an error: the database system is`)},
}

// proxyKind returns the kind of an error whose SQLSTATE does not tell. It returns Other unless a
// proxy is known to report an outage in that way.
func proxyKind(err serverError) sqlerr.Kind {
	for _, outage := range proxyOutages {
		codeMatches := outage.code == anyCode || outage.code == err.SQLState()
		if codeMatches && outage.message.MatchString(err.Error()) {
			return outage.kind
		}
	}
	return sqlerr.Other
}
