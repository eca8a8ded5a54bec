package pgerr

import (
	"fmt"
	"testing"

	"github.com/locker/locker/internal/backend/sqlerr"
	"github.com/jackc/pgx/v5/pgconn"
)

func TestRepliesOfProxies(t *testing.T) {
	for _, c := range []struct {
		code, message string
		want          sqlerr.Kind
	}{
		// PgBouncer.
		{"08P01", "pgbouncer cannot connect to server", sqlerr.Busy},
		{"08P01", "server login has been failing, try again later (server_login_retry)", sqlerr.Busy},
		{"08P01", "server DNS lookup failed", sqlerr.Busy},
		{"08P01", "client connections exceeded (max_db_client_connections)", sqlerr.Busy},
		{"08P01", `database "app" is disabled`, sqlerr.Busy},
		{"08P01", "server shutting down", sqlerr.Disconnected},
		{"08P01", "password authentication failed", sqlerr.Other},
		{"08P01", "no such database: app", sqlerr.Other},
		// PostgreSQL's own messages, as PgBouncer before 1.20 passes them on.
		{"08P01", "the database system is starting up", sqlerr.Busy},
		{"08P01", "the database system is shutting down", sqlerr.Busy},
		{"08P01", "the database system is in recovery mode", sqlerr.Busy},
		{"08P01", "the database system is not accepting connections", sqlerr.Busy},
		{"08P01", "the database system is not yet accepting connections", sqlerr.Busy},
		{"08P01", "sorry, too many clients already", sqlerr.Busy},
		{"08P01", "remaining connection slots are reserved for non-replication superuser connections", sqlerr.Busy},
		{"08P01", "remaining connection slots are reserved for roles with the SUPERUSER attribute", sqlerr.Busy},
		{"08P01", `too many connections for role "app"`, sqlerr.Busy},
		{"08P01", `too many connections for database "app"`, sqlerr.Busy},
		{"08P01", "out of shared memory", sqlerr.Busy},
		{"08P01", `password authentication failed for user "app"`, sqlerr.Other},
		{"08P01", `role "app" is not permitted to log in`, sqlerr.Other},
		{"08P01", `database "app" does not exist`, sqlerr.Other},
		{"08P01", `database "out of memory" does not exist`, sqlerr.Other},
		// Pgpool-II.
		{"XX000", "unable to read data from DB node 0", sqlerr.Disconnected},
		{"XX000", "unable to write data to backend", sqlerr.Disconnected},
		{"XX000", "failed to create a backend 0 connection", sqlerr.Disconnected},
		{"XX000", "failed to create a backend connection", sqlerr.Disconnected},
		{"XX000", "unable to read message kind", sqlerr.Disconnected},
		{"XX000", "unable to forward message to frontend", sqlerr.Disconnected},
		{"08S01", "pgpool is not accepting any new connections", sqlerr.Disconnected},
		{"XX000", "md5 authentication failed", sqlerr.Other},
		// Supavisor.
		{"XX000", "Max client connections reached", sqlerr.Busy},
		{"XX000", "(EMAXCONNSESSION) max clients reached in session mode", sqlerr.Busy},
		{"XX000", "Unable to check out connection from the pool due to timeout", sqlerr.Busy},
		{"XX000", "(ECHECKOUTRETRIES) failed to check out a connection after multiple retries", sqlerr.Busy},
		{"XX000", "(EAUTHQUERY) auth_query secret check timed out", sqlerr.Busy},
		{"XX000", "(ECIRCUITBREAKER) too many failed attempts to connect to the database", sqlerr.Busy},
		{"XX000", "(EDBHANDLEREXITED) connection to database closed. Check logs for more information", sqlerr.Disconnected},
		{"XX000", "DbHandler exited. Check logs for more information.", sqlerr.Disconnected},
		{"XX000", "Internal error (authenticated): :closed", sqlerr.Disconnected},
		{"XX000", "Tenant or user not found", sqlerr.Other},
		{"XX000", "(EAUTHQUERY) user not found in the database", sqlerr.Other},
		{"XX000", "(ECIRCUITBREAKER) too many authentication failures", sqlerr.Other},
		// MaxScale.
		{"XX000", "Internal error: Session creation failed", sqlerr.Busy},
		// RDS Proxy.
		{"08000", "Timed-out waiting to acquire database connection.", sqlerr.Disconnected},
		{"XX000", "Timed-out waiting to acquire database connection.", sqlerr.Busy},
		{"28000", "The IAM authentication failed because of too many competing requests.", sqlerr.Busy},
		{"28000", "The IAM authentication failed for the role app.", sqlerr.Other},
		{"XX000", `Request returned an error: database "app" does not exist`, sqlerr.Other},
		// PostgreSQL itself.
		{"XX000", "cache lookup failed for relation 16384", sqlerr.Other},
		{"XX000", "could not read block 0 in file \"base/5/16384\"", sqlerr.Other},
		{"22023", `invalid value for parameter "lock_timeout"`, sqlerr.Other},
		{"P0001", "unable to read data from DB node 0", sqlerr.Other},
	} {
		// Only the reply counts, and not the words around it.
		err := fmt.Errorf("cannot connect: %w", &pgconn.PgError{Severity: "FATAL", Code: c.code, Message: c.message})
		if got := Classify(err); got != c.want {
			t.Errorf("%v: kind %d, want %d", err, got, c.want)
		}
	}
}
