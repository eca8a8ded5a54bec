package query

import (
	"fmt"
	"strings"
)

const (
	// step is the sequence's increment. Earlier versions issue the values in between.
	step     = 16
	maxToken = 1<<53 - 1
	// now is the server's clock in microseconds. The sequence stays behind it at up to 62,500
	// tokens a second, so the clock is above every token that was issued.
	now = "(extract(epoch FROM clock_timestamp()) * 1000000)::int8"
)

// Sequence is the quoted name of the token sequence.
type Sequence string

// ParseSequence quotes a name of the form "name" or "schema.name".
func ParseSequence(name string) (Sequence, error) {
	parts := strings.Split(name, ".")
	for i, part := range parts {
		if len(parts) > 2 || !isIdentifier(part) {
			return "", fmt.Errorf("invalid sequence name %q: want schema.name", name)
		}
		parts[i] = identifier(part)
	}
	return Sequence(strings.Join(parts, ".")), nil
}

// isIdentifier reports whether the server would keep s unchanged as a quoted name.
func isIdentifier(s string) bool {
	const maxLength = 63
	fits := s != "" && len(s) <= maxLength
	return fits && !strings.ContainsRune(s, 0)
}

func identifier(s string) string { return `"` + strings.ReplaceAll(s, `"`, `""`) + `"` }

func (q Sequence) lookup() string { return "to_regclass(" + literal(string(q)) + ")" }

// Describe returns the sequence's OID or NULL, whether the role may use it, whether it may only
// read it, whether its definition is right, whether transactions are read-only, and the quoted role.
//
// The OID comes from pg_class, so all columns agree about a sequence that is being created.
func (q Sequence) Describe() string {
	return fmt.Sprintf(`SELECT c.oid,
		has_sequence_privilege(c.oid, 'USAGE') AND has_sequence_privilege(c.oid, 'SELECT')
			AND has_sequence_privilege(c.oid, 'UPDATE'),
		has_sequence_privilege(c.oid, 'SELECT') AND NOT has_sequence_privilege(c.oid, 'USAGE, UPDATE'),
		s.seqcache = 1 AND s.seqincrement = %d AND s.seqmax >= %d,
		current_setting('transaction_read_only')::bool, quote_ident(current_user)
		FROM %s AS r LEFT JOIN pg_class c ON c.oid = r LEFT JOIN pg_sequence s ON s.seqrelid = c.oid`,
		step, int64(maxToken), q.lookup())
}

// Create creates the sequence.
func (q Sequence) Create() string {
	return fmt.Sprintf("CREATE SEQUENCE %s INCREMENT %d MAXVALUE %d", q, step, int64(maxToken))
}

// Grant lets a role use the sequence. The role is already quoted.
func (q Sequence) Grant(role string) string {
	return fmt.Sprintf("GRANT USAGE, SELECT, UPDATE ON SEQUENCE %s TO %s", q, role)
}

// Repair corrects the sequence's definition.
func (q Sequence) Repair() string {
	return fmt.Sprintf("ALTER SEQUENCE %s AS bigint INCREMENT %d MAXVALUE %d CACHE 1", q, step, int64(maxToken))
}

// currentOID is the sequence's OID or NULL. to_regclass alone reads a cache that can predate a
// wait in the same transaction. Reading a table makes the server refresh that cache.
func (q Sequence) currentOID() string {
	return "(SELECT seqrelid FROM pg_sequence WHERE seqrelid = " + q.lookup() + ")"
}

// nextToken returns CASE branches that issue a token from the sequence, or 0 if the name no longer
// has this OID.
//
// The transaction does not wait for the disk, because Jump covers what a crash loses. Nor does it
// wait for a migration that has locked the sequence, because heartbeats are queued behind it.
func (q Sequence) nextToken(oid string) string {
	return fmt.Sprintf(`WHEN %s IS DISTINCT FROM %s THEN 0
		WHEN set_config('synchronous_commit', 'off', true) || set_config('lock_timeout', '2', true) IS NOT NULL
		THEN nextval(%[2]s::regclass)`, q.currentOID(), oid)
}

// nextTransactionID is like nextToken for the transaction's ID, with 0 if the sequence exists. The
// message forces a flush at commit. Without it a crash could reuse the ID.
func (q Sequence) nextTransactionID() string {
	return fmt.Sprintf(`WHEN %s IS NOT NULL THEN 0
		WHEN set_config('synchronous_commit', 'on', true) || pg_logical_emit_message(true, 'locker', '')::text IS NOT NULL
		THEN pg_current_xact_id()::text::int8`, q.currentOID())
}

// sequenceLock derives an advisory lock ID from a purpose and the sequence's OID.
func sequenceLock(purpose string, oid int64) string {
	return fmt.Sprintf("('x' || encode(substr(sha256('%s %d'::bytea), 1, 8), 'hex'))::bit(64)::int8", purpose, oid)
}

// maintain starts a transaction that moves the sequence.
func (s Statements) maintain(synchronousCommit string) string {
	return s.Ping() + "; SET LOCAL lock_timeout = 1000; SET LOCAL synchronous_commit = " + synchronousCommit + "; "
}

// Jump skips the values that a crash may have lost. A session must run it before issuing tokens.
//
// Every session that issues tokens shares one advisory lock. A session that can take that lock
// exclusively may be the first since a crash, so it jumps, and the others wait for its commit.
// It calls nextval first so that a locked sequence fails it before it looks like the first.
//
// A sequence behind the clock jumps to the clock and by at least 1,000 tokens, sleeping up to
// 16 ms so as not to overtake it. A sequence ahead of the clock jumps by 100,000 tokens.
func (s Statements) Jump(oid int64) string {
	return s.maintain("on") + fmt.Sprintf(`SELECT CASE
		WHEN nextval(%[1]d) IS NULL THEN NULL
		WHEN NOT pg_try_advisory_xact_lock(%[2]s) THEN NULL
		WHEN pg_sleep((least(nextval(%[1]d) - %[3]s, 0) + %[4]d) / 1e6) IS NOT NULL THEN setval(%[1]d,
			greatest(nextval(%[1]d) + CASE WHEN nextval(%[1]d) < %[3]s THEN %[4]d ELSE %[5]d END, %[3]s)) END;
		SELECT pg_advisory_lock_shared(%[2]s)`,
		oid, sequenceLock("tokens", oid), now, 1_000*step, 100_000*step)
}

// CatchUp moves the sequence up to the clock and above a known token, in case a restore has set
// it back. It must follow a successful Jump.
//
// Other sessions may be issuing tokens, and setval must not undo that. So only one session catches
// up at a time. It uses setval only if the sequence is known to be wrong or is a second behind,
// which leaves room for 62,500 tokens between the read and the write. It narrows a smaller gap
// with up to 1,000 calls of nextval.
func (s Statements) CatchUp(oid, above int64) string {
	behind := fmt.Sprintf("nextval(%d) <= greatest(%s - 1000000, %d)", oid, now, above)
	return s.maintain("off") + fmt.Sprintf(`SELECT CASE
		WHEN NOT %[6]s THEN NULL
		WHEN pg_advisory_xact_lock(%[2]s) IS NULL THEN NULL
		WHEN %[6]s THEN setval(%[1]d, greatest(%[3]s, %[4]d + %[5]d)) END;
		SELECT max(nextval(%[1]d)) FROM generate_series(1, CASE
		WHEN pg_try_advisory_xact_lock(%[2]s) THEN least(1000, (%[3]s - nextval(%[1]d)) / %[5]d) END)`,
		oid, sequenceLock("catch up", oid), now, above, step, behind)
}
