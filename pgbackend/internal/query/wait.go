package query

import (
	"fmt"
	"time"
)

// prepareWaits defines the statements with which a waiter keeps and leaves its position.
func (s Statements) prepareWaits() []string {
	return []string{
		store("writer", writerWaits),
		store("reader", readerWaits),
		s.prepare("wait", `(text, text, text) AS SELECT set_config('locker.queue', $1, true),
			set_config('locker.lock', $2, true), set_config('lock_timeout', $3, true)`),
		s.prepare("stay", `(int8, int8) AS SELECT '`+RowStayed+`', CASE
			WHEN pg_try_advisory_xact_lock($1) THEN false
			WHEN NOT pg_try_advisory_xact_lock($2) THEN false
			WHEN NOT pg_try_advisory_xact_lock_shared($1) THEN false
			ELSE pg_try_advisory_lock($2) END`),
		s.prepare("resume", "(int8) AS SELECT CASE WHEN pg_try_advisory_xact_lock($1) THEN pg_advisory_unlock($1) END"),
		s.prepare("keep_queue", `(int8, int8) AS SELECT '`+RowGranted+`', CASE
			WHEN pg_try_advisory_xact_lock($1) THEN pg_try_advisory_lock($2) END`),
		s.prepare("keep_queue_shared", `(int8, int8) AS VALUES
			('`+RowOpen+`', current_setting('locker.round', true) = 'open'),
			('`+RowGranted+`', CASE
				WHEN current_setting('locker.round', true) IS DISTINCT FROM 'waited' THEN false
				WHEN pg_try_advisory_lock_shared($1) THEN pg_try_advisory_lock_shared($2) END)`),
		s.prepare("unlock", "(int8) AS SELECT pg_advisory_unlock($1)"),
		s.prepare("unlock_shared", "(int8, int8) AS SELECT pg_advisory_unlock_shared($1), pg_advisory_unlock_shared($2)"),
	}
}

// The rows of a wait, besides those of [Statements.Acquire].
const (
	// RowStayed says whether readers hold the key and the session has kept the queue lock, which
	// holds off new readers. The writer must then send Resume or LeaveQueue.
	RowStayed = "stayed"
	// RowOpen says whether a reader reached the front of the queue and found no writer on the key.
	RowOpen = "open"
)

// The blocks catch timeouts to keep them out of the server's log. They are stored in the session, so
// that a slow-query log does not repeat them for each round.
const (
	writerWaits = `DO $$BEGIN
		PERFORM pg_advisory_xact_lock(current_setting('locker.queue')::int8);
		BEGIN PERFORM pg_advisory_xact_lock(current_setting('locker.lock')::int8);
		EXCEPTION WHEN lock_not_available THEN NULL; END;
		EXCEPTION WHEN lock_not_available OR query_canceled THEN NULL; END$$`
	readerWaits = `DO $$BEGIN
		PERFORM pg_advisory_xact_lock_shared(current_setting('locker.queue')::int8);
		PERFORM set_config('locker.round', CASE
			WHEN pg_try_advisory_xact_lock_shared(current_setting('locker.lock')::int8) THEN 'open'
			WHEN pg_advisory_xact_lock_shared(current_setting('locker.lock')::int8) IS NOT NULL THEN 'waited' END, true);
		EXCEPTION WHEN lock_not_available OR query_canceled THEN NULL; END$$`
)

// Wait is a prefix for Acquire or KeepQueue. It waits up to limit for the queue lock and as long
// again for the key, and keeps both until the end of the transaction. See preparePing for its Ping.
func (s Statements) Wait(k Key, m Mode, limit time.Duration, t Timeout) string {
	setup := fmt.Sprintf("%s; %s; EXECUTE locker_wait_%x('%d', '%d', '%d'); ",
		s.Ping(), s.SetTimeout(t), s, k.Queue, k.Lock, limit.Milliseconds())
	if m == Shared {
		return setup + runStored("reader") + "; "
	}
	return fmt.Sprintf("%s%s; EXECUTE locker_stay_%x(%d, %d); ", setup, runStored("writer"), s, k.Lock, k.Queue)
}

// Resume is a prefix for the Wait of a writer that has stayed. It moves the queue lock from the
// session back to the transaction.
func (s Statements) Resume(k Key) string {
	return fmt.Sprintf("%s; EXECUTE locker_resume_%x(%d); ", s.Ping(), s, k.Queue)
}

// KeepQueue takes the queue lock for the session if the waiter is next. RowGranted says
// whether it did. A reader also keeps the key, because new writers do not yield to a shared queue lock.
func (s Statements) KeepQueue(k Key, m Mode) string {
	return fmt.Sprintf("EXECUTE locker_keep_queue%s_%x(%d, %d)", m, s, k.Lock, k.Queue)
}

// LeaveQueue frees the locks that a waiter's session has kept.
func (s Statements) LeaveQueue(k Key, m Mode) string {
	if m == Shared {
		return fmt.Sprintf("EXECUTE locker_unlock_shared_%x(%d, %d)", s, k.Lock, k.Queue)
	}
	return fmt.Sprintf("EXECUTE locker_unlock_%x(%d)", s, k.Queue)
}
