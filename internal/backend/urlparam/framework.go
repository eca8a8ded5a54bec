package urlparam

import (
	"slices"
	"strings"
)

// framework lists the parameters that Rails, Django, Prisma, Doctrine, Ecto and JDBC drivers read
// from the URL of any SQL database.
var framework = strings.Fields(`
	pool checkout_timeout reaping_frequency idle_timeout reconnect encoding collation
	max_connections min_connections max_age keepalive
	prepared_statements statement_limit advisory_locks query_cache
	min_threads max_threads connection_retries retry_deadline verify_timeout
	migrations_paths schema_cache_path schema_dump database_tasks use_metadata_table
	conn_max_age conn_health_checks
	connection_limit pool_timeout socket_timeout statement_cache_size
	max_connection_lifetime max_idle_connection_lifetime
	charset serverVersion pool_size queue_target queue_interval
	connectTimeout socketTimeout tcpKeepAlive`)

// IsFramework reports whether a parameter only tunes an application's own use of its SQL database.
// Backends ignore it, so that they accept a DATABASE_URL. No such parameter selects a server, a
// lock or a level of security.
func IsFramework(name string) bool {
	return slices.Contains(framework, name) || strings.HasPrefix(name, "variables[")
}
