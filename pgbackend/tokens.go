package pgbackend

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// tokens says where tokens come from.
type tokens struct {
	sequence     string // quoted, to stand in SQL
	jumps        string // SQL for the advisory lock under which the sequence jumps: another one for a sequence that is made anew
	transactions bool   // from transactions: there is no sequence
}

// tokenStep is from one value of the sequence to the next. Those in between are for grants that come between two draws, because a lock is passed on.
const tokenStep = 16

// Where nobody can tell what a crash has made it forget, the sequence jumps to the server's time in microseconds: up to 62,500 draws a second stay
// behind that. These are the least by which it goes on.
const (
	shortJump = 1_000 * tokenStep   // if it is behind the clock
	longJump  = 100_000 * tokenStep // if not: more than are drawn in the moment before the server has written them
)

const greatestToken = 1<<53 - 1

// tokenRange is what a sequence of tokens is created with.
var tokenRange = fmt.Sprintf("INCREMENT %d MAXVALUE %d", tokenStep, greatestToken)

// prepareTokens finds the sequence, creates it, or does without.
func (b *Backend) prepareTokens(ctx context.Context) (*tokens, error) {
	quoted, err := quoteName(b.opts.Sequence)
	if err != nil {
		return nil, err
	}
	t := &tokens{sequence: "'" + strings.ReplaceAll(quoted, "'", "''") + "'::regclass"}
	for range 3 {
		st, err := b.askControl(ctx, fmt.Sprintf("SELECT r::oid, has_sequence_privilege(r, 'USAGE') AND has_sequence_privilege(r, 'SELECT') AND "+
			"has_sequence_privilege(r, 'UPDATE'), (SELECT seqcache = 1 AND seqincrement = %d AND seqmax >= %d FROM pg_sequence WHERE seqrelid = r) "+
			"FROM to_regclass(%s) r WHERE r IS NOT NULL", tokenStep, greatestToken, quoteText(quoted)))
		if err != nil {
			return nil, err
		}
		if len(st.rows) == 1 {
			if st.rows[0][1] != "t" {
				return nil, fmt.Errorf("the server's user may not use the sequence of the tokens: GRANT USAGE, SELECT, UPDATE ON SEQUENCE %s TO %s", quoted, b.config.User)
			}
			if st.rows[0][2] != "t" { // with a cache each session would draw from a range of its own
				return nil, fmt.Errorf("the sequence of the tokens has a CACHE, does not count in steps of %d or ends too soon: "+
					"end all programs that use it, and have its owner run ALTER SEQUENCE %s AS bigint %s CACHE 1", tokenStep, quoted, tokenRange)
			}
			t.jumps = fmt.Sprintf("('x' || encode(substr(sha256(('tokens ' || %s::oid)::bytea), 1, 8), 'hex'))::bit(64)::int8", t.sequence)
			return t, nil
		}
		if b.opts.WithoutDDL {
			break
		}
		_, err = b.askControl(ctx, "CREATE SEQUENCE IF NOT EXISTS "+quoted+" "+tokenRange)
		switch code := codeOf(err); {
		case code == "42501": // no right
			b.opts.Logger.InfoContext(ctx, "the sequence of the tokens cannot be created: each lock costs the server a write instead", "sequence", b.opts.Sequence)
			t.transactions = true
			return t, nil
		case code == "23505": // somebody else creates it at this moment
		case err != nil:
			return nil, err
		}
	}
	t.transactions = true
	return t, nil
}

// findTokensAgain finds or creates the sequence once more. Where there was one the backend does not go on without: tokens would
// begin anew with small numbers.
func (b *Backend) findTokensAgain() error {
	ctx, cancel := context.WithTimeout(b.ctx, setUp)
	defer cancel()
	t, err := b.prepareTokens(ctx)
	if err != nil {
		return err
	}
	if !b.tokens.Load().transactions && t.transactions {
		return fmt.Errorf("the sequence of the tokens is gone, and without it tokens would fall: make it anew with CREATE SEQUENCE %s %s",
			b.opts.Sequence, tokenRange)
	}
	b.tokens.Store(t)
	return nil
}

func codeOf(err error) string {
	var pgErr *pgconn.PgError
	if errors.As(err, &pgErr) {
		return pgErr.Code
	}
	return ""
}

// jump is the first statement of a session that draws tokens. Its last row names the shared lock which the session keeps for as long as it does.
//
// A session that finds nobody else's shared lock on jumps is the first since the server started, because a crash ends all
// sessions: so it jumps. The jump is on disk before its transaction lets the lock go, and only then do others get their
// shared one. It asks the sequence for a value before that, because a session that fails while a migration has the sequence must
// not have looked like the first. Where tokens were seen to fall, because somebody has set the sequence back, it jumps in any case.
//
// A short jump waits until the clock has room for it, 16 ms at most. Programs that come quickly one after the other would else carry the
// sequence ever further ahead, and tokens would fall when it is lost.
func (t tokens) jump(fallen bool) string {
	const now = "(extract(epoch FROM clock_timestamp()) * 1000000)::int8"
	next := "nextval(" + t.sequence + ")"
	room := fmt.Sprintf("pg_sleep((least(%s - %s, 0) + %d) / 1e6)", next, now, shortJump)
	goal := fmt.Sprintf("greatest(%[1]s + CASE WHEN %[1]s < %[2]s THEN %[3]d ELSE %[4]d END, %[2]s)", next, now, shortJump, longJump)
	return fmt.Sprintf("SELECT CASE WHEN %[1]s IS NOT NULL THEN CASE WHEN %[2]t OR pg_try_advisory_xact_lock(%[3]s) THEN "+
		"CASE WHEN %[4]s IS NOT NULL THEN setval(%[5]s, %[6]s) END END END; SELECT %[3]s, pg_advisory_lock_shared(%[3]s)",
		next, fallen, t.jumps, room, t.sequence, goal)
}

// unlockAll is the statement that lets all locks of a session go but the one that keeps others from jumping: a jump reads the sequence and then sets it,
// which would take back what the session draws in between.
func (s *session) unlockAll() string {
	if s.jumps == "" {
		return "SELECT pg_advisory_unlock_all()"
	}
	return fmt.Sprintf("SELECT pg_advisory_xact_lock_shared(%[1]s), pg_advisory_unlock_all(), pg_advisory_lock_shared(%[1]s)", s.jumps)
}

// holderStatements make a session ready to hold locks.
func (t tokens) holderStatements(fallen bool) (statements []string) {
	// The token is drawn after the grant, in the same statement. Nested CASEs, because AND promises no order; OFFSET 0, so
	// that the planner does not call the functions twice. Locks named by NULL are left alone: $4 and $5 may be, which are the mark that was left.
	const mark = "pg_try_advisory_lock_shared($3 | (t >> 32 & 255)::int4, ((t << 32) >> 32)::int4)"
	ask := func(suffix, token, mark string) string {
		return "PREPARE locker_ask" + suffix + "(int8, int8, int4, int4, int4) AS SELECT t, " + mark + " FROM (SELECT pg_advisory_unlock_shared($4, $5), " +
			"CASE WHEN pg_try_advisory_xact_lock_shared($2) THEN CASE WHEN pg_try_advisory_lock($1) THEN " + token + " END END AS t OFFSET 0) AS grant_"
	}
	if t.transactions {
		statements = []string{
			ask("", "0::int8", "NULL"), // to be drawn later
			ask(drawing, t.transaction(), "CASE WHEN t > 0 THEN "+mark+" END"),
		}
	} else {
		const here = "CASE WHEN pg_backend_pid() = $5 THEN " // where the lock is
		statements = []string{
			t.jump(fallen),
			"SET synchronous_commit = off", // what a crash forgets of the values drawn from now on, the next jump covers
			ask("", "nextval("+t.sequence+")", mark),
			"PREPARE locker_pass(int4, int4, int4, int4, int4) AS SELECT " +
				here + "pg_try_advisory_lock_shared($1, $2) END, " + here + "pg_advisory_unlock_shared($3, $4) END",
		}
	}
	return append(statements,
		"PREPARE locker_free(int8, int4, int4) AS SELECT pg_advisory_unlock($1), pg_advisory_unlock_shared($2, $3)",
		"PREPARE locker_pulse AS SELECT pg_backend_pid()",
		"LISTEN "+breakChannel,
	)
}

// drawing ends the names of the statements that ask for a lock and draw its token from a transaction.
const drawing = "_and_draw"

// transaction is an expression for a token without a sequence. The transaction writes, so that the server cannot forget
// its number; should a sequence have come up meanwhile, others take tokens from there that this one would be no match for, and it is 0.
func (t tokens) transaction() string {
	return "CASE WHEN to_regclass(" + strings.TrimSuffix(t.sequence, "::regclass") + ") IS NULL AND pg_logical_emit_message(true, 'locker', '') IS NOT NULL " +
		"THEN pg_current_xact_id()::text::int8 ELSE 0 END"
}

// newest is an expression for the newest token of all.
func (t tokens) newest() string {
	if t.transactions {
		return "pg_snapshot_xmax(pg_current_snapshot())::text"
	}
	return fmt.Sprintf("(pg_sequence_last_value(%s) + %d)::text", t.sequence, tokenStep-1)
}

// drawn reads a token.
func drawn(st *statement) (uint64, error) {
	if len(st.rows) != 1 || st.rows[0][0] == "" || st.rows[0][0] == "0" {
		return 0, errors.New("a sequence for tokens has been created since this backend was opened: open it again")
	}
	return strconv.ParseUint(st.rows[0][0], 10, 64)
}

// quoteName quotes the name of a sequence, which may have a schema in front.
func quoteName(name string) (string, error) {
	parts := strings.Split(name, ".")
	for i, part := range parts {
		if part == "" || len(part) > 63 || len(parts) > 2 || strings.ContainsRune(part, 0) {
			return "", fmt.Errorf("the sequence's name %q is none: write schema.name, such as %q", name, DefaultSequence)
		}
		parts[i] = `"` + strings.ReplaceAll(part, `"`, `""`) + `"`
	}
	return strings.Join(parts, "."), nil
}

func quoteText(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }
