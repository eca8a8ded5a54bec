package pgerr

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestRepliesOfProxies(t *testing.T) {
	for _, c := range []struct {
		code, message string
		want          Kind
	}{
		// PgBouncer.
		{"08P01", "pgbouncer cannot connect to server", Busy},
		{"08P01", "server login has been failing, try again later (server_login_retry)", Busy},
		{"08P01", "server DNS lookup failed", Busy},
		{"08P01", "client connections exceeded (max_db_client_connections)", Busy},
		{"08P01", `database "app" is disabled`, Busy},
		{"08P01", "server shutting down", Disconnected},
		{"08P01", "password authentication failed", Other},
		{"08P01", "no such database: app", Other},
		// PostgreSQL's own messages, as PgBouncer before 1.20 passes them on.
		{"08P01", "the database system is starting up", Busy},
		{"08P01", "the database system is shutting down", Busy},
		{"08P01", "the database system is in recovery mode", Busy},
		{"08P01", "the database system is not accepting connections", Busy},
		{"08P01", "the database system is not yet accepting connections", Busy},
		{"08P01", "sorry, too many clients already", Busy},
		{"08P01", "remaining connection slots are reserved for non-replication superuser connections", Busy},
		{"08P01", "remaining connection slots are reserved for roles with the SUPERUSER attribute", Busy},
		{"08P01", `too many connections for role "app"`, Busy},
		{"08P01", `too many connections for database "app"`, Busy},
		{"08P01", "out of shared memory", Busy},
		{"08P01", `password authentication failed for user "app"`, Other},
		{"08P01", `role "app" is not permitted to log in`, Other},
		{"08P01", `database "app" does not exist`, Other},
		{"08P01", `database "out of memory" does not exist`, Other},
		// Pgpool-II.
		{"XX000", "unable to read data from DB node 0", Disconnected},
		{"XX000", "unable to write data to backend", Disconnected},
		{"XX000", "failed to create a backend 0 connection", Disconnected},
		{"XX000", "failed to create a backend connection", Disconnected},
		{"XX000", "unable to read message kind", Disconnected},
		{"XX000", "unable to forward message to frontend", Disconnected},
		{"08S01", "pgpool is not accepting any new connections", Disconnected},
		{"XX000", "md5 authentication failed", Other},
		// Supavisor.
		{"XX000", "Max client connections reached", Busy},
		{"XX000", "(EMAXCONNSESSION) max clients reached in session mode", Busy},
		{"XX000", "Unable to check out connection from the pool due to timeout", Busy},
		{"XX000", "(ECHECKOUTRETRIES) failed to check out a connection after multiple retries", Busy},
		{"XX000", "(EAUTHQUERY) auth_query secret check timed out", Busy},
		{"XX000", "(ECIRCUITBREAKER) too many failed attempts to connect to the database", Busy},
		{"XX000", "(EDBHANDLEREXITED) connection to database closed. Check logs for more information", Disconnected},
		{"XX000", "DbHandler exited. Check logs for more information.", Disconnected},
		{"XX000", "Internal error (authenticated): :closed", Disconnected},
		{"XX000", "Tenant or user not found", Other},
		{"XX000", "(EAUTHQUERY) user not found in the database", Other},
		{"XX000", "(ECIRCUITBREAKER) too many authentication failures", Other},
		// MaxScale.
		{"XX000", "Internal error: Session creation failed", Busy},
		// RDS Proxy.
		{"08000", "Timed-out waiting to acquire database connection.", Disconnected},
		{"XX000", "Timed-out waiting to acquire database connection.", Busy},
		{"28000", "The IAM authentication failed because of too many competing requests.", Busy},
		{"28000", "The IAM authentication failed for the role app.", Other},
		{"XX000", `Request returned an error: database "app" does not exist`, Other},
		// PostgreSQL itself.
		{"XX000", "cache lookup failed for relation 16384", Other},
		{"XX000", "could not read block 0 in file \"base/5/16384\"", Other},
		{"22023", `invalid value for parameter "lock_timeout"`, Other},
		{"P0001", "unable to read data from DB node 0", Other},
	} {
		// Only the reply counts, and not the words around it.
		err := fmt.Errorf("cannot connect: %w", &pgconn.PgError{Severity: "FATAL", Code: c.code, Message: c.message})
		if got := Classify(err); got != c.want {
			t.Errorf("%v: kind %d, want %d", err, got, c.want)
		}
	}
}
