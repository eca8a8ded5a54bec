package mysql

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/locker/locker/internal/backend/urlparam"
)

// ignored lists the parameters of other clients that do not affect locks. One that can select a server,
// a database or a level of security must not be here. That includes flags, option files and init_command.
var ignored = slices.Concat(
	// Session settings.
	strings.Fields(`loc time_zone sql_mode autocommit transaction_isolation tx_isolation wait_timeout`),
	// JDBC drivers.
	strings.Fields(`
		serverTimezone connectionTimeZone useLegacyDatetimeCode zeroDateTimeBehavior tinyInt1isBit
		useUnicode characterEncoding characterSetResults connectionCollation
		allowMultiQueries autoReconnect createDatabaseIfNotExist
		rewriteBatchedStatements cachePrepStmts prepStmtCacheSize prepStmtCacheSqlLimit useServerPrepStmts`),
	// Prisma, and the drivers of SQLAlchemy and Rails.
	strings.Fields(`
		prefer_socket read_timeout write_timeout max_allowed_packet local_infile allow_local_infile
		use_unicode binary_prefix multi_statements program_name connect_attrs defer_connect automatic_close
		buffered raw consume_results get_warnings raise_on_warnings use_pure pool_name pool_reset_session`),
	// Node's mysql and mysql2.
	strings.Fields(`
		connectionLimit queueLimit waitForConnections acquireTimeout maxIdle idleTimeout gracefulEnd
		enableKeepAlive keepAliveInitialDelay maxPreparedStatements connectAttributes localInfile
		timezone charsetNumber dateStrings jsonStrings decimalNumbers supportBigNumbers bigNumberStrings
		typeCast stringifyObjects namedPlaceholders nestTables rowsAsArray multipleStatements
		disableEval debug trace`),
)

// aliases maps other clients' names for a parameter to this package's.
var aliases = map[string]string{
	"unix_socket":        "socket",
	"socketPath":         "socket",
	"username":           "user",
	"connection_timeout": "connect_timeout",
	"ssl_mode":           "ssl-mode",
	"ssl_ca":             "ca",
	"sslca":              "ca",
	"ssl_cert":           "cert",
	"sslcert":            "cert",
	"ssl_key":            "key",
	"sslkey":             "key",
}

// setting is a parameter with its value.
type setting struct{ name, value string }

// impliedModes maps other clients' TLS settings, with values in lower case, to an ssl-mode that is at
// least as strict. Other values of these parameters are refused.
var impliedModes = map[setting]string{
	{"sslaccept", "strict"}:                 "VERIFY_IDENTITY",
	{"sslaccept", "accept_invalid_certs"}:   "REQUIRED",
	{"sslverify", "true"}:                   "VERIFY_IDENTITY",
	{"ssl_verify_cert", "true"}:             "VERIFY_IDENTITY",
	{"ssl_verify_identity", "true"}:         "VERIFY_IDENTITY",
	{"ssl_check_hostname", "true"}:          "VERIFY_IDENTITY",
	{"ssl_check_hostname", "false"}:         "VERIFY_CA",
	{"ssl_disabled", "true"}:                "DISABLED",
	{"ssl", "true"}:                         "VERIFY_IDENTITY",
	{"ssl", "false"}:                        "DISABLED",
	{"ssl", `{"rejectunauthorized":true}`}:  "VERIFY_IDENTITY",
	{"ssl", `{"rejectunauthorized":false}`}: "REQUIRED",
}

// impliesMode reports whether impliedModes has a parameter, with any value.
func impliesMode(name string) bool {
	for known := range impliedModes {
		if known.name == name {
			return true
		}
	}
	return false
}

// redundant lists the settings that ask for what the driver does anyway. Other values are refused.
var redundant = []setting{
	{"strict", "false"},
	{"secure_auth", "true"},
	{"insecureAuth", "false"},
	{"get_server_public_key", "true"},
}

// translate rewrites other clients' parameters as this package's, and removes those that do not affect
// locks. It keeps any that it does not know.
func translate(query url.Values) (url.Values, error) {
	translated := url.Values{}
	origins := map[string]string{} // the name in query of each translated parameter
	for _, name := range slices.Sorted(maps.Keys(query)) {
		own, values := translateParam(query, name)
		if len(values) == 0 {
			continue
		}
		if impliesMode(own) { // just removing it could turn TLS off
			return nil, fmt.Errorf("URL parameter %s has an unsupported value: replace the parameter with ssl-mode, "+
				"which is PREFERRED by default", urlparam.Quote(query, name))
		}
		if translated.Has(own) && !slices.Equal(translated[own], values) {
			return nil, fmt.Errorf("URL parameters %s and %s both set %s: keep only one", origins[own], name, own)
		}
		translated[own] = values
		origins[own] = name
	}
	return translated, nil
}

// translateParam returns what stands for one parameter of query. It has no values if nothing does.
func translateParam(query url.Values, name string) (own string, values []string) {
	values = query[name]
	given := setting{name, strings.ToLower(strings.Join(values, ","))}
	switch {
	case slices.Contains(ignored, name), urlparam.IsFramework(name), slices.Contains(redundant, given):
		return "", nil
	case impliedModes[given] != "":
		return "ssl-mode", []string{impliedModes[given]}
	case name == "sslcert" && !query.Has("sslkey"): // Prisma's is the authority, and Rails's the client's
		return "ca", values
	case aliases[name] != "":
		return aliases[name], values
	}
	return name, values
}
