// Package pgpublication warns about tables that logical replication publishes although no operator has
// listed them. A subscriber that lacks such a table stops applying all changes. It imports no driver.
package pgpublication

import (
	"context"
	"fmt"
	"log/slog"
	"strings"

	"github.com/locker/locker"
)

// RemedyKey is the attribute of the warning that holds the statement to run.
const RemedyKey = "run_on_subscribers"

// Covers returns a query for whether a publication includes a table without listing it. The name is
// quoted, as in a statement. A table that does not exist yet counts only under FOR ALL TABLES.
func Covers(table string) string {
	return fmt.Sprintf(`SELECT EXISTS (SELECT FROM pg_publication p WHERE puballtables OR EXISTS (
		SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
		JOIN pg_publication_tables t ON (t.pubname, schemaname, tablename) = (p.pubname, nspname, relname)
		WHERE c.oid = to_regclass(convert_from(decode('%x', 'hex'), 'UTF8'))
		AND NOT EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = c.oid)))`, table)
}

// Warn reports that the statement create has added a table to a publication.
func Warn(ctx context.Context, logger *slog.Logger, backend, create string) {
	logger.WarnContext(ctx, "created a table that a publication includes: "+
		"logical replication to a PostgreSQL subscriber stops until it has the table too",
		"backend", backend, RemedyKey, remedy(create))
}

// Finding describes a publication that covers the tables of the given statements.
func Finding(creates ...string) locker.Finding {
	return locker.Finding{
		Topic:    "publications",
		Severity: locker.SeverityWarning,
		Message: "a publication includes new tables, and logical replication stops if a PostgreSQL subscriber " +
			"lacks one that is in use; to create them there, run: " + remedy(creates...),
	}
}

func remedy(creates ...string) string {
	return strings.Join(strings.Fields(strings.Join(creates, "; ")), " ")
}
