package sqlbackend

import (
	"context"
	"database/sql"
	"slices"
	"strings"

	"github.com/locker/locker/sqlbackend/internal/dberr"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

// settings holds the server's settings by name, in lower case. A server that only speaks the protocol
// of PostgreSQL or MySQL may lack any of them.
type settings map[string]string

func (s *store) settings(ctx context.Context) (settings, error) {
	statement := s.sql.settings
	return pool.Run(ctx, s.pool, pool.Reading, func(c pool.Session) (settings, error) {
		rows, err := c.Texts(statement)
		got := settings{}
		for _, row := range rows {
			got[row[0]] = strings.ToLower(row[1])
		}
		if got.isPostgres() {
			got.raiseCommitLevel()
		}
		return got, err
	})
}

// is reports whether the setting exists and has one of the values.
func (s settings) is(name string, values ...string) bool { return slices.Contains(values, s[name]) }

// isPostgres reports whether the server is PostgreSQL itself, which has a setting that its imitators lack.
func (s settings) isPostgres() bool { return s["fsync"] != "" }

func (s settings) replicatesStatements() bool {
	return s.is("log_bin", "on") && s.is("binlog_format", "statement")
}

// commitLevel returns the stronger of the session's and the default synchronous_commit, or "" if
// neither is known.
func (s settings) commitLevel() string {
	for _, level := range commitLevels {
		if s.is("synchronous_commit", level) || s.is("default_commit", level) {
			return level
		}
	}
	return ""
}

// durable reports whether a commit is known to wait until it is in the log.
func (s settings) durable() bool {
	level := s.commitLevel()
	postgres := level != "" && level != "off"
	mysql := s.is("innodb_flush_log_at_trx_commit", "1", "3")
	return postgres || mysql
}

// unsynced reports whether a power loss is known to lose commits.
func (s settings) unsynced() bool {
	postgres := s.commitLevel() == "off" || s.is("fsync", "off")
	redoLog := s.is("innodb_flush_log_at_trx_commit", "0", "2")
	binaryLog := s.is("log_bin", "on") && !s.is("sync_binlog", "1", "")
	return postgres || redoLog || binaryLog
}

// trust holds the conditions under which a statement counts. They are part of each statement, because
// a server can be demoted at any time, and the application can change a session of its own pool.
type trust struct {
	state    string   // an expression that yields a sessionState
	mayWrite string   // a condition of every write
	before   []string // statements for what the others cannot check, at a round trip each
}

// selectState returns a statement that selects the sessionState.
func (t trust) selectState() string { return "SELECT " + t.state + " LIMIT 1" }

// sessionState says whether a statement's result can be trusted.
type sessionState int

// The SQL yields these numbers, or 0 if the result can be trusted.
const (
	stateReadOnly sessionState = 1 // the server is not the writable primary
	stateUnfit    sessionState = 2 // the session would not commit or replicate a write
)

func (s sessionState) err() error {
	switch s {
	case stateReadOnly:
		return dberr.ErrReadOnly
	case stateUnfit:
		return dberr.ErrUnfit
	}
	return nil
}

func postgresTrust(server settings, _ bool) trust {
	t := trust{state: "pg_is_in_recovery()::int", mayWrite: commitCondition(server)} // a standby rejects writes itself
	if server.is("transaction_read_only", "off") {                                   // otherwise the role only reads
		t.state = "(pg_is_in_recovery() OR current_setting('transaction_read_only') = 'on')::int"
	}
	return t
}

func mysqlTrust(server settings, owned bool) trust {
	var t trust
	const primary = "CONCAT(@@read_only) IN ('0', 'OFF')" // privileged accounts can write in spite of it
	fit := "@@autocommit = 1"
	if server.catchUp(owned) == catchUpInSession {
		t.before = append(t.before, "SET "+syncWait)
	}
	if !owned {
		for _, name := range []string{"sql_log_bin", "wsrep_on"} {
			if server.is(name, "on") {
				fit += " AND @@" + name + " = 1"
			}
		}
		if server["in_transaction"] != "" {
			fit += " AND @@in_transaction = 0"
		} else {
			t.before = append(t.before, "SET TRANSACTION READ WRITE") // fails inside a transaction
		}
	}
	t.state = "CASE WHEN NOT (" + primary + ") THEN 1 WHEN NOT (" + fit + ") THEN 2 ELSE 0 END"
	t.mayWrite = primary + " AND " + fit
	if server.replicatesStatements() {
		// A replica would evaluate the condition again, and skip the write.
		t.mayWrite = "true"
		t.before = append(t.before, t.selectState())
	}
	return t
}

// verify runs statements that either fail or select a sessionState.
func verify(c pool.Session, statements ...string) error {
	for _, statement := range statements {
		var state sessionState
		if err := c.Query(func(rows *sql.Rows) error { return rows.Scan(&state) }, statement); err != nil {
			return err
		}
		if err := state.err(); err != nil {
			return err
		}
	}
	return nil
}

// mysqlDatabase returns the database of the pool's data source name, or "" if it has none. It skips the
// connections on which the application has run USE, unless all of them seem to have.
func (s *store) mysqlDatabase(ctx context.Context) (string, error) {
	read := func(strict bool) (string, error) {
		return pool.Run(ctx, s.pool, pool.Reading, func(c pool.Session) (string, error) {
			changes, err := c.Texts("SHOW SESSION STATUS LIKE 'Com_change_db'")
			counted := err == nil && len(changes) == 1
			hasRunUse := counted && changes[0][1] != "0"
			if strict && hasRunUse {
				return "", dberr.ErrUnfit
			}
			rows, err := c.Texts("SELECT DATABASE() LIMIT 1")
			return strings.Join(slices.Concat(rows...), ""), err
		})
	}
	name, err := read(true)
	if dberr.IsUnfit(err) {
		return read(false)
	}
	return name, err
}
