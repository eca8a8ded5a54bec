package sqlbackend

import (
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"

	"github.com/locker/locker/internal/backend"
)

// errorKind says what to do about a driver's error.
type errorKind int

const (
	other            errorKind = iota
	rolledBack                 // the statement had no effect and can be repeated
	brokenConnection           // the outcome is unknown, and another connection may work
	outage
	readOnly // probably a former primary
	missingTable
	denied
	preparedStatement // a transaction pooler has separated it from its session
)

// kinds is keyed by PostgreSQL's SQLSTATE and by MySQL's error number.
var kinds = map[string]errorKind{
	"40001": rolledBack,        // serialization_failure
	"40P01": rolledBack,        // deadlock_detected
	"57P01": brokenConnection,  // admin_shutdown
	"57P02": brokenConnection,  // crash_shutdown
	"57P05": brokenConnection,  // idle_session_timeout
	"57P03": outage,            // cannot_connect_now
	"53300": outage,            // too_many_connections
	"55P03": outage,            // lock_not_available
	"57014": outage,            // query_canceled
	"25006": readOnly,          // read_only_sql_transaction
	"42P01": missingTable,      // undefined_table
	"42501": denied,            // insufficient_privilege
	"26000": preparedStatement, // invalid_sql_statement_name
	"42P05": preparedStatement, // duplicate_prepared_statement

	"1020": rolledBack,       // ER_CHECKREAD
	"1213": rolledBack,       // ER_LOCK_DEADLOCK
	"1053": brokenConnection, // ER_SERVER_SHUTDOWN
	"1927": brokenConnection, // ER_CONNECTION_KILLED
	"4031": brokenConnection, // ER_CLIENT_INTERACTION_TIMEOUT
	"1040": outage,           // ER_CON_COUNT_ERROR
	"1203": outage,           // ER_TOO_MANY_USER_CONNECTIONS
	"1205": outage,           // ER_LOCK_WAIT_TIMEOUT
	"1226": outage,           // ER_USER_LIMIT_REACHED
	"1792": readOnly,         // ER_CANT_EXECUTE_IN_READ_ONLY_TRANSACTION
	"1836": readOnly,         // ER_READ_ONLY_MODE
	"1290": readOnly,         // ER_OPTION_PREVENTS_STATEMENT
	"1146": missingTable,     // ER_NO_SUCH_TABLE
	"1142": denied,           // ER_TABLEACCESS_DENIED_ERROR
}

// postgresError is implemented by the errors of pgx and lib/pq.
type postgresError interface {
	error
	SQLState() string
}

var (
	// go-sql-driver/mysql's errors have no such method, and this package must not import a driver.
	mysqlNumber = regexp.MustCompile(`\bError (\d{4})\b`)
	// PgBouncer uses one code for outages and bad passwords.
	poolerOutage = regexp.MustCompile(`no more connections|cannot connect|server (login|conn|shutting)|_timeout \(`)
)

func classify(err error) errorKind {
	if err == nil {
		return other
	}
	if pg, ok := errors.AsType[postgresError](err); ok {
		if pg.SQLState() == "08P01" && poolerOutage.MatchString(pg.Error()) {
			return outage
		}
		return kinds[pg.SQLState()]
	}
	if number := mysqlNumber.FindStringSubmatch(err.Error()); number != nil {
		return kinds[number[1]]
	}
	op, isNet := errors.AsType[*net.OpError](err)
	_, isDNS := errors.AsType[*net.DNSError](err)
	switch {
	case isDNS, isNet && op.Op == "dial":
		return outage
	case isNet && op.Op != "remote error", // not a TLS alert
		errors.Is(err, driver.ErrBadConn), errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF),
		strings.HasSuffix(err.Error(), "invalid connection"), strings.HasSuffix(err.Error(), "conn closed"):
		return brokenConnection
	}
	return other
}

// explain marks an outage, and adds the remedy to an error in the set-up.
func (s *store) explain(err error) error {
	switch classify(err) {
	case brokenConnection, outage, readOnly:
		return backend.Unavailable(err)
	case missingTable, denied:
		return fmt.Errorf("%w; have an administrator run: %s; GRANT SELECT, INSERT, UPDATE, DELETE ON %s TO <user>",
			err, oneLine(s.sql.create), s.sql.table)
	case preparedStatement:
		return fmt.Errorf("%w; behind a transaction pooler, open the database with default_query_exec_mode=exec", err)
	default:
		return err
	}
}

func oneLine(statement string) string { return strings.Join(strings.Fields(statement), " ") }
