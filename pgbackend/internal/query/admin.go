package query

import "fmt"

// lockID is the 64-bit ID of a row in pg_locks.
const lockID = "(classid::int8 << 32 | objid::int8)"

// breakChannel carries requests to give up a lock.
const breakChannel = "locker_break"

// The kinds of row that Inspect returns.
const (
	KindHolder = "holder"
	KindWaiter = "waiter"
	KindMarker = "marker"
	KindEpoch  = "epoch"
)

// Inspect lists the advisory locks related to a key. The columns are kind, lock ID, process ID,
// application_name, client address, the session's start and idle time in microseconds (NULL if
// hidden from the role), and an upper bound on all tokens.
func Inspect(k Key, sequence Sequence) string {
	return fmt.Sprintf(`SELECT kind, id, pid, application_name, host(client_addr),
		(extract(epoch FROM backend_start) * 1e6)::int8,
		(extract(epoch FROM clock_timestamp() - state_change) * 1e6)::int8 * (state = 'idle')::int,
		coalesce(pg_sequence_last_value(%[1]s) + %[2]d, pg_snapshot_xmax(pg_current_snapshot())::text::int8)
		FROM (SELECT pid, %[3]s AS id, CASE
			WHEN objsubid = 1 AND %[3]s = %[4]d AND granted THEN 'holder'
			WHEN objsubid = 1 AND %[3]s = %[5]d AND mode = 'ExclusiveLock' THEN 'waiter'
			WHEN objsubid = 2 AND classid::int8 >> 8 = %[6]d THEN 'marker'
			WHEN objsubid = 1 AND classid = %[7]d AND mode = 'ShareLock' THEN 'epoch' END AS kind
			FROM pg_locks WHERE locktype = 'advisory'
			AND database = (SELECT oid FROM pg_database WHERE datname = current_database())) AS locks
		LEFT JOIN pg_stat_activity USING (pid) WHERE kind IS NOT NULL`,
		sequence.lookup(), step-1, lockID, k.Lock, k.Queue, uint32(k.Marker)>>8, epochClass)
}

// Break asks the holder of a grant to give it up.
func Break(k Key, token uint64) string {
	return fmt.Sprintf("SELECT pg_notify('%s', '%d %d')", breakChannel, k.Lock, token)
}

// ParseBreak reads the notification that Break sends.
func ParseBreak(payload string) (lock, token int64, ok bool) {
	_, err := fmt.Sscan(payload, &lock, &token)
	return lock, token, err == nil
}

// TerminateHolder ends process pid if it holds the key.
func TerminateHolder(k Key, pid int) string {
	return fmt.Sprintf("SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' "+
		"AND pid = %d AND granted AND objsubid = 1 AND %s = %d", pid, lockID, k.Lock)
}

// Review returns whether the role may use PL/pgSQL, and the number of standbys.
const Review = `SELECT (SELECT has_language_privilege(oid, 'USAGE') FROM pg_language WHERE lanname = 'plpgsql'),
	(SELECT count(*) FROM pg_stat_replication)`
