package sqlbackend

import (
	"fmt"
	"strings"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/sqlerr"
	"github.com/locker/locker/sqlbackend/internal/dberr"
)

// explain adds the remedy to an error in the set-up of a table.
func explain(err error, table, create string) error {
	if lacksDatabase(err, table) {
		return adviseSetup(err, table, create)
	}
	if privilege, ok := lacksBuiltIn(err); ok {
		return adviseStatements(err, "GRANT "+privilege+" TO "+userPlaceholder)
	}
	switch dberr.Classify(err) {
	case sqlerr.MissingTable, sqlerr.Denied:
		return adviseSetup(err, table, create)
	case sqlerr.RowSecurity:
		return backend.Permanent(fmt.Errorf("%w; %s", err, rowSecurityAdvice(table)))
	case sqlerr.PreparedStatement:
		return fmt.Errorf("%w; behind a transaction pooler, open the database with default_query_exec_mode=exec", err)
	default:
		return err
	}
}

func rowSecurityAdvice(table string) string {
	return "with row-level security, the user needs: CREATE POLICY locker ON " + table + " TO <user> USING (true)"
}

func oneLine(statement string) string { return strings.Join(strings.Fields(statement), " ") }
