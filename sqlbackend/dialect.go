package sqlbackend

import (
	"cmp"
	"errors"
	"regexp"
	"strconv"
	"strings"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgcommit"
)

// Dialect selects the SQL for a database. It is also the backend's name in errors.
type Dialect string

// The supported dialects.
const (
	Postgres Dialect = "postgres+table"
	MySQL    Dialect = "mysql" // also MariaDB
)

// Schema returns the statement that creates the lock table, for use in a migration. The table is
// named as in [Options], and may be empty for the default.
func Schema(dialect Dialect, table string) (string, error) {
	s, err := dialect.statements(table)
	return s.expanded().create, err
}

// syntax holds the SQL that differs between dialects. In it, {table} is the lock table and ? is an
// argument. Keys and labels are binary and times are integers, so that no collation, encoding or
// time zone applies to them.
type syntax struct {
	defaultTable string
	quote        string // encloses an identifier
	postgres     bool   // the dialect is Postgres, whose arguments are written $1, $2, ...
	now          string // the start of the statement, in microseconds since 1970
	empty        string // the empty string, which MariaDB's sql_mode can turn into NULL
	byKey        string // makes an UPDATE lock only the rows that it names
	limit        string // satisfies sql_safe_updates
	create       string
	insert       string // creates a row unless it exists or the floor has reached its token
	raiseFloor   string
	settings     string // lists names and values
	activity     string // lists the text of the statements that are running
	durability   string // the settings under which commits are durable
	trustFor     func(server settings, owned bool) trust
}

var postgresSyntax = syntax{
	defaultTable: "public.locker_leases",
	quote:        `"`,
	postgres:     true,
	now:          `(extract(epoch FROM statement_timestamp()) * 1000000)::bigint`,
	empty:        `''`,
	create: `CREATE TABLE IF NOT EXISTS {table} (
  lock_key   bytea PRIMARY KEY,
  version    text NOT NULL,
  request_id text NOT NULL,
  holder     bytea NOT NULL,
  token      bigint NOT NULL,
  ttl_ns     bigint NOT NULL,
  written_us bigint NOT NULL
)`,
	insert: `INSERT INTO {table} ({columns}) SELECT ?, ?, ?, ?, ?, ?, {now}
		WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE lock_key = '' AND token >= ?) AND {mayWrite}
		ON CONFLICT DO NOTHING`,
	raiseFloor: `INSERT INTO {table} AS stored ({columns}) SELECT '', '', '', '', ?, 0, 0 WHERE {mayWrite}
		ON CONFLICT (lock_key) DO UPDATE SET token = GREATEST(stored.token, ?)`,
	// The session may belong to the application, so its value can differ from the default.
	settings: `SELECT name, setting FROM pg_settings WHERE name IN ('synchronous_commit', 'fsync', 'transaction_read_only')
		UNION ALL SELECT 'default_commit', reset_val FROM pg_settings WHERE name = 'synchronous_commit'
		UNION ALL SELECT 'commit_overridden', (` + pgcommit.Overridden + `)::text FROM pg_settings WHERE name = 'synchronous_commit'`,
	activity: `SELECT left(query, 40) FROM pg_stat_activity
		WHERE state = 'active' AND wait_event_type IS DISTINCT FROM 'Client' AND query LIKE '/* locker %'`,
	trustFor:   postgresTrust,
	durability: "fsync=on",
}

var mysqlSyntax = syntax{
	defaultTable: "locker_leases",
	quote:        "`",
	now:          `TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6))`,
	empty:        `X''`,
	byKey:        "FORCE INDEX (PRIMARY)",
	limit:        "LIMIT 1000",
	create: `CREATE TABLE IF NOT EXISTS {table} (
  lock_key   VARBINARY(512) PRIMARY KEY,
  version    VARBINARY(64) NOT NULL,
  request_id VARBINARY(36) NOT NULL,
  holder     VARBINARY(1024) NOT NULL,
  token      BIGINT NOT NULL,
  ttl_ns     BIGINT NOT NULL,
  written_us BIGINT NOT NULL
) ENGINE=InnoDB`,
	insert: `INSERT IGNORE INTO {table} ({columns}) SELECT ?, ?, {text}, {text}, ?, ?, {now} FROM DUAL
		WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE lock_key = {empty} AND token >= ?) AND {mayWrite}`,
	raiseFloor: `INSERT INTO {table} ({columns}) SELECT {empty}, {empty}, {empty}, {empty}, ?, 0, 0 FROM DUAL WHERE {mayWrite}
		ON DUPLICATE KEY UPDATE token = GREATEST(token, ?)`,
	settings: `SHOW VARIABLES WHERE Variable_name IN ('in_transaction', 'innodb_flush_log_at_trx_commit',
		'log_bin', 'sync_binlog', 'binlog_format', 'sql_log_bin', 'wsrep_on', 'version', 'optimizer_switch')`,
	activity:   "SHOW PROCESSLIST",
	trustFor:   mysqlTrust,
	durability: "innodb_flush_log_at_trx_commit=1 and sync_binlog=1",
}

const columns = "lock_key, version, request_id, holder, token, ttl_ns, written_us"

// statements is the SQL for one table.
type statements struct {
	syntax
	trust
	access       rowAccess // of renewals and the clean-up
	putAccess    rowAccess
	joinHint     string
	catchUp      catchUp
	schema, name string // of the table; the schema may be empty
	table        string // both, quoted

	get, update, list, expired string

	// These are empty if the server has no such statement.
	grant, grantGroup, releaseGroup, upsert string
}

var (
	tableName  = regexp.MustCompile(`^([\w-]{1,63}\.)?[\w-]{1,63}$`)
	errDialect = errors.New("unknown dialect: use sqlbackend.Postgres or sqlbackend.MySQL")
)

// statements returns the templates for a table.
func (d Dialect) statements(table string) (statements, error) {
	var s statements
	switch d {
	case Postgres:
		s.syntax = postgresSyntax
		if table != "" && !strings.Contains(table, ".") {
			table = "public." + table // with search_path, two roles could lock in different tables
		}
	case MySQL:
		s.syntax = mysqlSyntax
	default:
		return statements{}, errDialect
	}
	table = cmp.Or(table, s.defaultTable)
	if !tableName.MatchString(table) {
		return statements{}, errors.New("invalid table: want name or schema.name, each of 1 to 63 letters, digits, _ or -")
	}
	s.name = table
	if strings.Contains(table, ".") {
		s.schema, s.name, _ = strings.Cut(table, ".")
	}
	return s, nil
}

// qualify quotes the name of a table in the lock table's schema.
func (s statements) qualify(name string) string {
	if s.schema == "" {
		return s.quote + name + s.quote
	}
	schema := strings.ReplaceAll(s.schema, s.quote, s.quote+s.quote) // one from the server can contain quotes
	return s.quote + schema + s.quote + "." + s.quote + name + s.quote
}

// expanded returns a copy of s in which the templates have become statements.
func (s statements) expanded() statements {
	s.table = s.qualify(s.name)
	s.create = strings.ReplaceAll(s.create, "{table}", s.table) // users see it, so it must stay plain
	s.insert = s.expand(s.insert)
	s.raiseFloor = s.expand(s.raiseFloor)

	s.get = s.getAll(1)
	s.update = s.expand(s.putAccess.update(
		"version = ?, request_id = {text}, holder = {text}, token = ?, ttl_ns = ?, written_us = {now}",
		"lock_key = ? AND version = ?"))
	s.list = s.expand(`SELECT {entry} FROM {table} WHERE lock_key > {text} AND ttl_ns > 0 ORDER BY lock_key LIMIT ?`)
	s.expired = s.expand(`SELECT {entry} FROM {table}
		WHERE lock_key <> {empty} AND written_us + ttl_ns / 1000 < (SELECT {now} - ?) LIMIT ?`)
	if s.hasUpsert() {
		s.upsert = s.expand(mariaDBGrant)
	}
	if s.access == skipPostgres {
		s.grant = backend.WorthPreparing + s.expand(postgresGrant(oneRequest))
		s.grantGroup = backend.WorthPreparing + s.expand(postgresGrant(groupOfRequests))
		s.releaseGroup = backend.WorthPreparing + s.expand(postgresReleaseGroup)
		s.update = backend.WorthPreparing + s.update
	}
	return s
}

func placeholders(n int) string { return "(?" + strings.Repeat(", ?", n-1) + ")" }

// getAll takes n keys, and also reads the floor's row. The constant row supplies the time when the table
// has neither a key nor a floor.
func (s *statements) getAll(n int) string {
	return s.expand(`SELECT {entry} FROM {table} WHERE lock_key IN (` + strings.Repeat("{text}, ", n) + `{empty})
		UNION ALL SELECT {empty}, {empty}, {empty}, {empty}, 0, 0, 0, {now}, {state} LIMIT ` + strconv.Itoa(n+2))
}

// read takes n keys.
func (s *statements) read(n int) string {
	return s.expand(`SELECT {entry} FROM {table} WHERE lock_key IN ` + placeholders(n) + ` LIMIT ` + strconv.Itoa(n))
}

// delete takes n keys and then their n versions. Rows share a version only if one statement wrote
// them, so a key cannot later get a version that another had when both were read.
func (s *statements) delete(n int) string {
	return s.expand(s.access.delete("lock_key IN " + placeholders(n) + " AND version IN " + placeholders(n)))
}

// expand turns a template into a statement. {text} is an argument that may be empty.
func (s *statements) expand(template string) string {
	optional := "COALESCE(?, " + s.empty + ")"
	if s.postgres {
		optional = "?"
	}
	text := strings.NewReplacer(
		"{table}", s.table,
		"{columns}", columns,
		"{entry}", columns+", "+s.now+", "+s.state,
		"{now}", s.now,
		"{empty}", s.empty,
		"{text}", optional,
		"{byKey}", s.byKey,
		"{joinHint}", s.joinHint,
		"{limit}", s.limit,
		"{state}", s.state,
		"{mayWrite}", s.mayWrite,
	).Replace(template)
	if !s.postgres {
		return s.catchUp.apply(text)
	}
	parts := strings.Split(text, "?")
	for i := 1; i < len(parts); i++ {
		parts[i] = "$" + strconv.Itoa(i) + parts[i]
	}
	return strings.Join(parts, "")
}
