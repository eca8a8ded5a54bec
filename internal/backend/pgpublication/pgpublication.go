// Package pgpublication finds tables that logical replication publishes although no operator has
// listed them. A subscriber that lacks such a table stops applying all changes. It imports no driver.
package pgpublication

import (
	"fmt"
	"strings"

	"github.com/locker/locker"
)

// Covers returns a query for whether a publication includes a table without listing it. The name is
// quoted, as in a statement. A table that does not exist yet counts only under FOR ALL TABLES.
func Covers(table string) string {
	return fmt.Sprintf(`SELECT EXISTS (SELECT FROM pg_publication p WHERE puballtables OR EXISTS (
		SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
		JOIN pg_publication_tables t ON (t.pubname, schemaname, tablename) = (p.pubname, nspname, relname)
		WHERE c.oid = to_regclass(convert_from(decode('%x', 'hex'), 'UTF8'))
		AND NOT EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = c.oid)))`, table)
}

// coversSchema returns a query for whether a publication includes the schema that a new table would be in.
// It fails before PostgreSQL 15, which has no such publications.
func coversSchema(table string) string {
	return fmt.Sprintf(`SELECT EXISTS (SELECT FROM pg_publication_namespace JOIN pg_namespace n ON n.oid = pnnspid,
		parse_ident(convert_from(decode('%x', 'hex'), 'UTF8')) AS parts
		WHERE nspname = CASE WHEN cardinality(parts) > 1 THEN parts[1] ELSE current_schema() END)`, table)
}

// WouldCover reports whether a publication would include a table that does not exist yet. The function says
// runs a query, and reports whether it has returned true.
func WouldCover(table string, says func(query string) bool) bool {
	return says(Covers(table)) || says(coversSchema(table))
}

// Refuse says why a table was not created. The error advice has the statements for an administrator.
func Refuse(advice error) error {
	return fmt.Errorf("a publication would include the new table, which stops each PostgreSQL subscriber that lacks it, "+
		"so run the CREATE statements on the subscribers first, and then here: %w", advice)
}

// Finding describes a publication that covers the tables of the given statements.
func Finding(creates ...string) locker.Finding {
	return locker.Finding{
		Topic:    "publications",
		Severity: locker.SeverityWarning,
		Message: "a publication includes new tables, and logical replication stops if a PostgreSQL subscriber " +
			"lacks one that is in use; to create them there, run: " + strings.Join(strings.Fields(strings.Join(creates, "; ")), " "),
	}
}
