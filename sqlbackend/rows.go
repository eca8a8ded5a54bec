package sqlbackend

import (
	"regexp"
	"strconv"
	"strings"

	"github.com/locker/locker/sqlbackend/internal/dberr"
)

// Writes skip a row that another transaction has locked, and report it as unchanged. A statement that
// waited for it would keep a place and, in a batch, the rows of other locks. casbackend tries again
// after a pause.

// rowAccess says how a statement reaches the rows that it writes.
type rowAccess int

const (
	waitForRows  rowAccess = iota // the server has no SKIP LOCKED, or its replicas would skip other rows
	skipPostgres                  // a subquery locks the rows
	skipMySQL                     // a derived table does: a subquery cannot read the table that is written
	failMariaDB                   // only for Put: a locked row fails the update at once
)

var mysqlVersion = regexp.MustCompile(`^(\d+)\.(\d+)\.`)

func (s settings) rowAccess() rowAccess {
	switch {
	case s.isPostgres():
		return skipPostgres
	case s.mysqlSkipsLocked() && !s.replicatesStatements():
		return skipMySQL
	}
	return waitForRows
}

// putAccess is rowAccess for Put. For each UPDATE with skipMySQL, MariaDB creates a temporary table on
// disk, which costs more than the write. Renewals and the clean-up pay for that, because one locked row
// must not fail their batches.
func (s settings) putAccess() rowAccess {
	if s.rowAccess() == skipMySQL && s.isMariaDB() {
		return failMariaDB
	}
	return s.rowAccess()
}

func (s settings) isMariaDB() bool { return strings.Contains(s["version"], "mariadb") }

// joinHint turns off MySQL's hypergraph optimizer, which may join by scanning the table. The scan would
// wait for the rows that were skipped.
func (s settings) joinHint() string {
	if strings.Contains(s["optimizer_switch"], "hypergraph_optimizer") { // any session can turn it on
		return "/*+ SET_VAR(optimizer_switch = 'hypergraph_optimizer=off') */"
	}
	return ""
}

// mysqlSkipsLocked reports whether the server is at least MySQL 8.0 or MariaDB 10.6.
func (s settings) mysqlSkipsLocked() bool {
	version := s["version"]
	numbers := mysqlVersion.FindStringSubmatch(version)
	imitator := strings.Contains(version, "tidb") || strings.Contains(version, "vitess")
	if numbers == nil || imitator {
		return false
	}
	major, _ := strconv.Atoi(numbers[1]) // they are digits
	minor, _ := strconv.Atoi(numbers[2])
	if s.isMariaDB() {
		if major == 10 {
			return minor >= 6
		}
		return major > 10
	}
	return major >= 8
}

// unlockedMySQLRows joins the table to those of the selected rows that could be locked. The LIMIT keeps
// MySQL from merging the derived table, which would drop SKIP LOCKED. That table also gets the extra columns.
func unlockedMySQLRows(rows string, extra ...string) string {
	selected := strings.Join(append([]string{"lock_key AS unlocked"}, extra...), ", ")
	return `(SELECT ` + selected + ` FROM {table} {byKey} WHERE ` + rows + ` {limit} FOR UPDATE SKIP LOCKED) selected
		STRAIGHT_JOIN {table} {byKey} ON lock_key = unlocked`
}

// setStatement starts the variables that MariaDB sets for one statement. MySQL sees a comment.
const setStatement = `/*M! SET STATEMENT `

// allowJoin is needed because MariaDB's sql_safe_updates rejects a scan of the derived table.
const allowJoin = setStatement + `sql_safe_updates = 0 FOR */ `

// noWait makes MariaDB fail a statement instead of waiting for a row. MySQL has no such setting.
const noWait = setStatement + `innodb_lock_wait_timeout = 0 FOR */ `

// metLockedRow reports whether a statement from update has failed where another server would skip a row.
// A wait for the whole table ends with the same error, and has written nothing either.
func (a rowAccess) metLockedRow(err error) bool {
	return a == failMariaDB && err != nil && dberr.IsLockTimeout(err)
}

// update returns the template of an UPDATE of the rows that meet a condition. The arguments of the
// condition come first only with skipMySQL; see updateArgs.
func (a rowAccess) update(set, rows string) string {
	switch a {
	case skipPostgres:
		return `UPDATE {table} SET ` + set + ` WHERE {mayWrite} AND
			lock_key = ANY(ARRAY(SELECT lock_key FROM {table} WHERE ` + rows + ` FOR UPDATE SKIP LOCKED))`
	case skipMySQL:
		return allowJoin + `UPDATE {joinHint} ` + unlockedMySQLRows(rows) + ` SET ` + set + ` WHERE {mayWrite}`
	case failMariaDB:
		return noWait + waitForRows.update(set, rows)
	}
	return `UPDATE {table} {byKey} SET ` + set + ` WHERE ` + rows + ` AND {mayWrite}`
}

// updateArgs returns the arguments of a statement from update.
func (a rowAccess) updateArgs(set, rows []any) []any {
	if a == skipMySQL {
		return append(rows, set...)
	}
	return append(set, rows...)
}

// delete returns the template of a DELETE of the rows that meet a condition.
func (a rowAccess) delete(rows string) string {
	switch a {
	case skipPostgres:
		return `DELETE FROM {table} WHERE {mayWrite} AND
			lock_key = ANY(ARRAY(SELECT lock_key FROM {table} WHERE ` + rows + ` FOR UPDATE SKIP LOCKED))`
	case skipMySQL:
		return allowJoin + `DELETE {joinHint} {table} FROM ` + unlockedMySQLRows(rows) + ` WHERE {mayWrite}`
	}
	return `DELETE FROM {table} WHERE ` + rows + ` AND {mayWrite} {limit}`
}
