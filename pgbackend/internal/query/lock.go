package query

import (
	"fmt"
	"time"
)

// prepareLocks defines the statements that take and release locks. They use CASE wherever order
// matters, because SQL leaves the order of AND and of a select list open.
func (s Session) prepareLocks(sequence Sequence) []string {
	marker, epoch := markers("$2", "$3")
	return []string{
		s.prepare("acquire", acquire(sequence.nextToken("$7"))),
		s.prepare("acquire_xid", acquire(sequence.nextTransactionID())),
		s.prepare("release", `(int8, int4, int8) AS SELECT CASE
			WHEN NOT pg_advisory_unlock_shared(`+marker+`) THEN false
			WHEN pg_advisory_unlock_shared(`+epoch+`) IS NOT NULL THEN pg_advisory_unlock($1) END`),
		s.prepare("unlock", "(int8) AS SELECT pg_advisory_unlock($1)"),
		s.prepare("wait", `(text, text, text) AS SELECT set_config('locker.queue', $1, true),
			set_config('locker.lock', $2, true), set_config('lock_timeout', $3, true)`),
		s.prepare("keep_queue", `(int8, int8) AS SELECT CASE
			WHEN pg_try_advisory_xact_lock($1) THEN pg_try_advisory_lock($2) END`),
	}
}

// acquire takes the key for the transaction, issues a token, and only then takes the key for the
// session. A failure to issue the token therefore leaves nothing behind. OFFSET 0 stops the
// planner from evaluating the token more than once.
func acquire(token string) string {
	marker, epoch := markers("$5", "token")
	return `(text, text, int8, int8, int4, int8, oid) AS
		SELECT token, CASE
			WHEN token IS NULL OR token <= $6 THEN false
			WHEN ` + setTimeout + ` IS NULL THEN false
			WHEN NOT pg_try_advisory_lock_shared(` + epoch + `) THEN false
			WHEN pg_try_advisory_lock_shared(` + marker + `) THEN pg_try_advisory_lock($3) END
		FROM (SELECT CASE
			WHEN NOT pg_try_advisory_xact_lock_shared($4) THEN NULL
			WHEN pg_try_advisory_xact_lock($3) THEN ` + token + ` END AS token OFFSET 0) AS issued`
}

// Attempt is the arguments of [Session.Acquire].
type Attempt struct {
	Key      Key
	Queued   bool    // the request has waited its turn and need not yield to other waiters
	Timeout  Timeout // applied to the session if the key is granted
	Sequence int64   // the OID of the token sequence, or 0 for transaction IDs
	Above    int64   // the key is granted only with a token above this one
}

// Acquire tries to take a key. It returns the token and whether the key was granted. The token is
// NULL if the key is busy, and 0 if a.Sequence is no longer the source of tokens.
func (s Session) Acquire(a Attempt) string {
	name, yieldTo := "acquire", a.Key.Queue
	if a.Sequence == 0 {
		name = "acquire_xid"
	}
	if a.Queued {
		yieldTo = a.Key.Reserved
	}
	return fmt.Sprintf("EXECUTE locker_%s_%x(%s, %d, %d, %d, %d, %d)",
		name, s, a.Timeout.args(), a.Key.Lock, yieldTo, a.Key.Marker, a.Above, a.Sequence)
}

// Release frees the grant with this token and returns whether the session held it. It checks the
// token marker first, so repeating it cannot free a later grant.
func (s Session) Release(k Key, token int64) string {
	return fmt.Sprintf("EXECUTE locker_release_%x(%d, %d, %d)", s, k.Lock, k.Marker, token)
}

// Unlock frees one advisory lock and returns whether the session held it.
func (s Session) Unlock(id int64) string {
	return fmt.Sprintf("EXECUTE locker_unlock_%x(%d)", s, id)
}

// Wait is a prefix for Acquire or KeepQueue. It waits up to limit for the queue lock and as long
// again for the key, and keeps both until the end of the transaction.
//
// The block catches timeouts to keep them out of the server's log. Its text is constant because
// pg_stat_statements does not normalize DO.
func (s Session) Wait(k Key, limit time.Duration, t Timeout) string {
	return fmt.Sprintf(`%s; EXECUTE locker_wait_%x('%d', '%d', '%d'); DO $$BEGIN
		PERFORM pg_advisory_xact_lock(current_setting('locker.queue')::int8);
		PERFORM pg_advisory_xact_lock(current_setting('locker.lock')::int8);
		EXCEPTION WHEN lock_not_available OR query_canceled THEN NULL; END$$; `,
		s.SetTimeout(t), s, k.Queue, k.Lock, limit.Milliseconds())
}

// KeepQueue takes the queue lock for the session if the key is free, and returns whether it did.
func (s Session) KeepQueue(k Key) string {
	return fmt.Sprintf("EXECUTE locker_keep_queue_%x(%d, %d)", s, k.Lock, k.Queue)
}

// LockTx takes lock $1 for the caller's transaction. It returns no row, and takes no lock, if the
// transaction's snapshot would predate the lock.
const LockTx = `SELECT pg_advisory_xact_lock($1)
	WHERE current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable')`

// Guard records token $2 for key $1. It affects no row if a higher token is recorded.
const Guard = `INSERT INTO locker_guards AS g VALUES ($1, $2)
	ON CONFLICT (key) DO UPDATE SET token = excluded.token WHERE g.token <= excluded.token`
