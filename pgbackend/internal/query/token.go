package query

import "fmt"

// Tokens come from a sequence, and increase even if the server loses the sequence's latest state:
//
//   - After a crash, Jump skips the values that may not have reached the disk.
//   - After a restore, CatchUp moves the sequence to the clock, which is above every earlier token.

// now is the server's clock in microseconds. The sequence stays behind it at up to 62,500 tokens a
// second.
const now = "(extract(epoch FROM clock_timestamp()) * 1000000)::int8"

// nextToken returns CASE branches that issue a token from the sequence, or 0 if the name no longer
// has this OID.
func (q Sequence) nextToken(oid string) string {
	return inOrder(
		stopIf(q.currentOID()+" IS DISTINCT FROM "+oid, "0"),
		// Do not wait for the disk, because Jump covers what a crash loses.
		perform("set_config('synchronous_commit', 'off', true)"),
		// Do not wait for a migration that has locked the sequence, because heartbeats are queued behind.
		perform("set_config('lock_timeout', '2', true)"),
		finish("nextval("+oid+"::regclass)"),
	)
}

// nextTransactionID is like nextToken for the transaction's ID, with 0 if the sequence exists.
func (q Sequence) nextTransactionID() string {
	return inOrder(
		stopIf(q.currentOID()+" IS NOT NULL", "0"),
		// These two force a flush at commit. Without one, a crash could reuse the ID.
		perform("set_config('synchronous_commit', 'on', true)"),
		perform("pg_logical_emit_message(true, 'locker', '')"),
		finish("pg_current_xact_id()::text::int8"),
	)
}

// Jump skips the values that a crash may have lost. A session must run it before issuing tokens.
//
// Every session that issues tokens shares one advisory lock. A session that can take that lock
// exclusively may be the first since a crash, so it jumps, and the others wait for its commit.
func (s Statements) Jump(oid int64) string {
	const (
		shortJump = 1_000 * step   // the least, for a sequence that is behind the clock
		longJump  = 100_000 * step // for one that is ahead, where the clock proves nothing
	)
	next := nextValue(oid)
	issuers := sequenceLock("tokens", oid)
	distance := fmt.Sprintf("CASE WHEN %s < %s THEN %d ELSE %d END", next, now, shortJump, longJump)
	// The seconds until a short jump no longer overtakes the clock: at most 0.016, and usually negative.
	delay := fmt.Sprintf("(least(%s - %s, 0) + %d) / 1e6", next, now, shortJump)

	jumpIfFirst := procedure(
		perform(next), // a locked sequence fails the session here, before it looks like the first
		stopIf("NOT pg_try_advisory_xact_lock("+issuers+")", "NULL"),
		perform("pg_sleep("+delay+")"),
		finish(moveToClock(oid, next+" + "+distance)),
	)
	joinIssuers := "SELECT pg_advisory_lock_shared(" + issuers + ")"
	return s.maintain("on") + jumpIfFirst + "; " + joinIssuers
}

// CatchUp moves the sequence up to the clock and above a known token, in case a restore has set
// it back. It must follow a successful Jump.
//
// Other sessions may be issuing tokens, and setval must not undo that. So only one session catches
// up at a time. It uses setval only if the sequence is known to be wrong or is a second behind,
// which leaves room for 62,500 tokens between the read and the write. It narrows a smaller gap
// with up to 1,000 calls of nextval.
func (s Statements) CatchUp(oid, above int64) string {
	next := nextValue(oid)
	mutex := sequenceLock("catch up", oid)
	closeEnough := fmt.Sprintf("%s > greatest(%s - 1000000, %d)", next, now, above)

	closeLargeGap := procedure(
		stopIf(closeEnough, "NULL"),
		perform("pg_advisory_xact_lock("+mutex+")"),
		stopIf(closeEnough, "NULL"), // another session has caught up meanwhile
		finish(moveToClock(oid, fmt.Sprint(above+step))),
	)
	tokensBehind := fmt.Sprintf("(%s - %s) / %d", now, next, step)
	calls := fmt.Sprintf("CASE WHEN pg_try_advisory_xact_lock(%s) THEN least(1000, %s) END", mutex, tokensBehind)
	narrowSmallGap := fmt.Sprintf("SELECT max(%s) FROM generate_series(1, %s)", next, calls)
	return s.maintain("off") + closeLargeGap + "; " + narrowSmallGap
}

// nextValue reads the sequence. Each use of the expression advances it.
func nextValue(oid int64) string { return fmt.Sprintf("nextval(%d)", oid) }

// moveToClock sets the sequence to the clock, or to atLeast if that is greater.
func moveToClock(oid int64, atLeast string) string {
	return fmt.Sprintf("setval(%d, greatest(%s, %s))", oid, atLeast, now)
}

// sequenceLock derives an advisory lock ID from a purpose and the sequence's OID.
func sequenceLock(purpose string, oid int64) string {
	return fmt.Sprintf("('x' || encode(substr(sha256('%s %d'::bytea), 1, 8), 'hex'))::bit(64)::int8", purpose, oid)
}

// maintain starts a transaction that moves the sequence.
func (s Statements) maintain(synchronousCommit string) string {
	return s.Ping() + "; SET LOCAL lock_timeout = 1000; SET LOCAL synchronous_commit = " + synchronousCommit + "; "
}
