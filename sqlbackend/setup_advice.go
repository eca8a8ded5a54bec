package sqlbackend

import (
	"fmt"
	"strings"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgschema"
)

// userPlaceholder stands for the application's user in advice.
const userPlaceholder = "<user>"

// adviseSetup adds to err the statements after which the user can use a table, whose name is quoted.
func adviseSetup(err error, table, create string) error {
	statements := oneLine(create) + "; GRANT SELECT, INSERT, UPDATE, DELETE ON " + table + " TO " + userPlaceholder
	switch database, isMySQL := databaseOf(table); {
	case isMySQL:
		statements = "CREATE DATABASE IF NOT EXISTS `" + database + "`; " + statements
	case pgschema.Missing(err):
		statements = pgschema.Create(table, userPlaceholder)
	default:
		statements = pgschema.Ensure(table, userPlaceholder, pgschema.Denied(err)) + statements
	}
	return adviseStatements(err, statements)
}

func adviseStatements(err error, statements string) error {
	return backend.Setup(fmt.Errorf("%w; have an administrator run: %s", err, statements))
}

// builtIns are what the statements need of PostgreSQL's catalog. Every role has them unless they are revoked.
var builtIns = []struct{ name, privilege string }{
	{"pg_settings", "SELECT ON pg_settings"},
	{"pg_show_all_settings", "EXECUTE ON FUNCTION pg_show_all_settings"}, // behind that view
	{"set_config", "EXECUTE ON FUNCTION set_config"},
}

// lacksBuiltIn returns the privilege on one of builtIns that err says is missing.
func lacksBuiltIn(err error) (privilege string, ok bool) {
	for _, b := range builtIns {
		if pgschema.Denied(err) && strings.Contains(err.Error(), " "+b.name) {
			return b.privilege, true
		}
	}
	return "", false
}

// databaseOf returns the database in the quoted name of a MySQL table.
func databaseOf(table string) (database string, ok bool) {
	database, _, ok = strings.Cut(strings.TrimPrefix(table, "`"), "`.`")
	return database, ok
}

// lacksDatabase reports whether MySQL lacks the table's database, as opposed to that of the login.
func lacksDatabase(err error, table string) bool {
	if err == nil {
		return false
	}
	database, ok := databaseOf(table)
	return ok && strings.Contains(err.Error(), "Unknown database '"+database+"'")
}
