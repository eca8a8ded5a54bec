package query

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// noTimeouts lifts the role's timeouts for one transaction, on a session that is not ours yet.
const noTimeouts = "SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = 0; "

// Describe returns the process ID, the server version, whether the server is a standby, whether it
// is read-only for more than this role or client, and the guaranteed size of its lock table. An
// earlier row says whether the role may use PL/pgSQL.
const Describe = noTimeouts + `SELECT ` + hasPLpgSQL + `;
	SELECT pg_backend_pid(), current_setting('server_version_num'), pg_is_in_recovery(),
	CASE WHEN current_setting('default_transaction_read_only')::bool THEN (SELECT source NOT IN
		('user', 'database user', 'client') FROM pg_settings WHERE name = 'default_transaction_read_only') END,
	current_setting('max_locks_per_transaction')::int8 * (SELECT sum(current_setting(name)::int4)
		FROM unnest(ARRAY['max_connections', 'autovacuum_max_workers', 'max_worker_processes',
		'max_wal_senders', 'max_prepared_transactions']) AS name)`

// hasPLpgSQL is whether the role may run DO, or NULL if the language has been dropped. It reads no catalog
// table, because the role may lack that right.
const hasPLpgSQL = `CASE WHEN to_regproc('pg_catalog.plpgsql_inline_handler') IS NOT NULL
	THEN has_language_privilege('plpgsql', 'USAGE') END`

// Server is what [Statements.Claim] needs from [Describe].
type Server struct {
	Version int64
	PLpgSQL bool
}

// The statements of the pooler probe. Each returns the process ID.
const (
	PID           = "SELECT pg_backend_pid()"
	ProbeListen   = "LISTEN locker_probe; " + PID
	ProbeUnlisten = "UNLISTEN locker_probe; " + PID
	ProbeBegin    = "BEGIN; " + PID
	ProbeCommit   = "COMMIT; " + PID
)

// ProbeNotify notifies the sessions that ran ProbeListen.
func ProbeNotify(payload string) string {
	return "SELECT pg_notify('locker_probe', " + literal(payload) + ")"
}

// Statements builds the statements for one claimed session. Its value is the session's random ID,
// which is part of the name of each prepared statement. Every message that changes session state
// starts with such a statement, so one that a pooler routes to another session has no effect.
type Statements int64

// Timeout is a session's idle timeout and the application_name that shows it.
type Timeout struct {
	Idle  time.Duration
	Label string
}

func (t Timeout) args() string {
	return fmt.Sprintf("'%d', %s", t.Idle.Milliseconds(), literal(t.Label))
}

// setTimeout applies a Timeout passed as $1 and $2. tcp_user_timeout covers a server process that
// is blocked writing to a partitioned client, and so never becomes idle.
const setTimeout = `set_config('idle_session_timeout', $1, false) || set_config('tcp_user_timeout', $1, false) ||
	set_config('application_name', $2, false)`

// Claim takes over the session of process pid and returns its new idle timeout in milliseconds.
// It removes the prepared statements of any previous owner, so a session has one owner at a time.
//
// It fails with a division by zero, having changed nothing, if it runs in another process or if a
// previous owner still holds a lock there. Plain SQL has no better way to raise an error.
func (s Statements) Claim(pid int64, server Server, sequence Sequence, t Timeout) string {
	statements := []string{
		noTimeouts + fmt.Sprintf(`SELECT 1 / CASE
			WHEN pg_backend_pid() <> %d THEN 0
			WHEN current_setting('locker.claimed', true) IS DISTINCT FROM 'on' THEN 1
			WHEN EXISTS (SELECT FROM pg_locks WHERE pid = pg_backend_pid()
				AND locktype = 'advisory' AND (mode = 'ExclusiveLock' OR objsubid = 2)) THEN 0
			ELSE 1 END`, pid),
		"DEALLOCATE ALL",
		"SELECT pg_advisory_unlock_all()",
		fmt.Sprintf("SELECT pg_advisory_lock_shared(%d)", s), // see Find
		"SET locker.claimed = on",
		"SET statement_timeout = 0",
		"SET lock_timeout = 0",
		"SET default_transaction_isolation = 'read committed'",
		"SET plan_cache_mode = force_generic_plan",
		s.preparePing(server),
		s.prepare("timeout", "(text, text) AS SELECT "+setTimeout),
	}
	if server.Version >= 170000 {
		statements = append(statements, "SET transaction_timeout = 0")
	}
	statements = slices.Concat(statements,
		s.prepareLocks(sequence, Exclusive), s.prepareLocks(sequence, Shared), s.prepareWaits())
	return strings.Join(append(statements, s.SetTimeout(t),
		"SELECT (extract(epoch FROM current_setting('idle_session_timeout')::interval) * 1000)::int8",
	), "; ")
}

func (s Statements) prepare(name, definition string) string {
	return fmt.Sprintf("PREPARE locker_%s_%x %s", name, s, definition)
}

// preparePing defines Ping, with which every round of a wait starts.
//
// The server logs a slow message together with the whole text that prepared its first statement. That
// would be all of Claim, but a statement that PL/pgSQL executes has a text of its own. A role without
// PL/pgSQL cannot wait.
func (s Statements) preparePing(server Server) string {
	ping := s.prepare("ping", "AS SELECT true")
	if !server.PLpgSQL {
		return ping
	}
	return store("prepare_ping", ping) + "; " + runStored("prepare_ping")
}

// store keeps a statement in a setting of the session.
func store(name, statement string) string {
	return fmt.Sprintf("SELECT set_config('locker.%s', $sql$%s$sql$, false)", name, statement)
}

// runStored executes a stored statement. Its text is constant, because pg_stat_statements does not
// normalize DO.
func runStored(name string) string {
	return "DO $$BEGIN EXECUTE current_setting('locker." + name + "'); END$$"
}

// Ping returns true. Like any statement, it restarts the idle timeout.
func (s Statements) Ping() string { return fmt.Sprintf("EXECUTE locker_ping_%x", s) }

// SetTimeout changes the idle timeout.
func (s Statements) SetTimeout(t Timeout) string {
	return fmt.Sprintf("EXECUTE locker_timeout_%x(%s)", s, t.args())
}

// Listen turns the delivery of break requests on or off.
func (s Statements) Listen(on bool) string {
	if on {
		return s.Ping() + "; LISTEN " + breakChannel
	}
	return s.Ping() + "; UNLISTEN " + breakChannel
}

// Reset undoes Claim, for poolers that reuse a session without cleaning it.
func (s Statements) Reset() string {
	return s.Ping() + "; SELECT pg_advisory_unlock_all(); UNLISTEN *; RESET ALL; DEALLOCATE ALL"
}

// Find returns a row as long as s has its locks. It runs on another session.
func (s Statements) Find() string {
	return fmt.Sprintf("SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1 AND %s = %d", lockID, s)
}

// Terminate is like Find, but also ends the session, whose process is pid.
//
// The argument of pg_terminate_backend must be a literal, also in [TerminateHolder]. Only then does Pgpool-II know
// that the process was terminated on purpose. Otherwise it concludes that the server is shutting down, and fails over.
func (s Statements) Terminate(pid int64) string {
	return fmt.Sprintf("SELECT pg_terminate_backend(%d) FROM pg_locks WHERE locktype = 'advisory' "+
		"AND pid = %[1]d AND objsubid = 1 AND %s = %d", pid, lockID, int64(s))
}

// CancelWait interrupts process pid if it is a waiter.
func CancelWait(pid int64) string {
	return fmt.Sprintf("SELECT pg_cancel_backend(pid) FROM pg_stat_get_activity(%d) "+
		"WHERE application_name LIKE 'locker wait%%'", pid)
}
