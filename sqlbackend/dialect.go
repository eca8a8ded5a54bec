package sqlbackend

import (
	"cmp"
	"errors"
	"regexp"
	"strconv"
	"strings"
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
	return s.create, err
}

// syntax holds the SQL that differs between dialects. In it, {table} is the lock table and ? is an
// argument. Keys and labels are binary and times are integers, so that no collation, encoding or
// time zone applies to them.
type syntax struct {
	defaultTable string
	quote        string // encloses an identifier
	numbered     bool   // arguments are written $1, $2, ...
	now          string // the start of the statement, in microseconds since 1970
	create       string
	insert       string // creates a row unless it exists or the floor has reached its token
	raiseFloor   string
	settings     string // the fields of type settings
	durability   string // the settings under which commits are durable
}

var postgresSyntax = syntax{
	defaultTable: "public.locker_leases",
	quote:        `"`,
	numbered:     true,
	now:          `(extract(epoch FROM statement_timestamp()) * 1000000)::bigint`,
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
		WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE lock_key = '' AND token >= ?)
		ON CONFLICT DO NOTHING`,
	raiseFloor: `INSERT INTO {table} AS stored ({columns}) VALUES ('', '', '', '', ?, 0, 0)
		ON CONFLICT (lock_key) DO UPDATE SET token = GREATEST(stored.token, ?)`,
	settings: `SELECT true, current_setting('transaction_read_only') = 'off',
		current_setting('synchronous_commit') <> 'off', current_setting('fsync') = 'on'`,
	durability: "synchronous_commit=on and fsync=on",
}

var mysqlSyntax = syntax{
	defaultTable: "locker_leases",
	quote:        "`",
	now:          `TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6))`,
	create: `CREATE TABLE IF NOT EXISTS {table} (
  lock_key   VARBINARY(512) PRIMARY KEY,
  version    VARBINARY(64) NOT NULL,
  request_id VARBINARY(36) NOT NULL,
  holder     VARBINARY(1024) NOT NULL,
  token      BIGINT NOT NULL,
  ttl_ns     BIGINT NOT NULL,
  written_us BIGINT NOT NULL
) ENGINE=InnoDB`,
	insert: `INSERT IGNORE INTO {table} ({columns}) SELECT ?, ?, ?, ?, ?, ?, {now} FROM DUAL
		WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE lock_key = '' AND token >= ?)`,
	raiseFloor: `INSERT INTO {table} ({columns}) VALUES ('', '', '', '', ?, 0, 0)
		ON DUPLICATE KEY UPDATE token = GREATEST(token, ?)`,
	settings: `SELECT @@autocommit = 1, CONCAT(@@read_only) IN ('0', 'OFF'),
		@@innodb_flush_log_at_trx_commit IN (1, 3), @@log_bin = 0 OR @@sync_binlog = 1`,
	durability: "innodb_flush_log_at_trx_commit=1 and sync_binlog=1",
}

const columns = "lock_key, version, request_id, holder, token, ttl_ns, written_us"

// statements is the SQL for one table.
type statements struct {
	syntax
	table string // quoted

	get, update, list, expired string
}

var (
	tableName  = regexp.MustCompile(`^([\w-]{1,63}\.)?[\w-]{1,63}$`)
	errDialect = errors.New("unknown dialect: use sqlbackend.Postgres or sqlbackend.MySQL")
)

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
	s.table = s.quote + strings.ReplaceAll(table, ".", s.quote+"."+s.quote) + s.quote
	s.create, s.insert, s.raiseFloor = s.expand(s.create), s.expand(s.insert), s.expand(s.raiseFloor)

	// The constant row supplies the time when the table has neither the key nor a floor.
	s.get = s.expand(`SELECT {columns}, {now} FROM {table} WHERE lock_key IN (?, '')
		UNION ALL SELECT '', '', '', '', 0, 0, 0, {now}`)
	s.update = s.expand(`UPDATE {table}
		SET version = ?, request_id = ?, holder = ?, token = ?, ttl_ns = ?, written_us = {now}
		WHERE lock_key = ? AND version = ?`)
	s.list = s.expand(`SELECT {columns}, {now} FROM {table}
		WHERE lock_key > ? AND ttl_ns > 0 ORDER BY lock_key LIMIT ?`)
	s.expired = s.expand(`SELECT {columns}, {now} FROM {table}
		WHERE lock_key <> '' AND written_us + ttl_ns / 1000 < (SELECT {now} - ?) LIMIT ?`)
	return s, nil
}

// delete takes n keys and then n versions. Versions are random, so each matches only its own key.
func (s *statements) delete(n int) string {
	list := "(?" + strings.Repeat(", ?", n-1) + ")"
	return s.expand("DELETE FROM {table} WHERE lock_key IN " + list + " AND version IN " + list)
}

// expand turns a template into a statement.
func (s *statements) expand(template string) string {
	text := strings.NewReplacer("{table}", s.table, "{columns}", columns, "{now}", s.now).Replace(template)
	if !s.numbered {
		return text
	}
	parts := strings.Split(text, "?")
	for i := 1; i < len(parts); i++ {
		parts[i] = "$" + strconv.Itoa(i) + parts[i]
	}
	return strings.Join(parts, "")
}
