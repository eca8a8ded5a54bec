package sqlbackend

import (
	"context"
	"database/sql"
	"errors"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgpublication"
	"github.com/locker/locker/internal/backend/sqlerr"
	"github.com/locker/locker/sqlbackend/internal/dberr"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

// Review implements [locker.Reviewer].
func (b *Backend) Review(ctx context.Context) ([]locker.Finding, error) {
	findings, err := b.store.review(ctx)
	return findings, backend.Wrap(b.Capabilities().Backend, "review", "", err)
}

func (s *store) review(ctx context.Context) ([]locker.Finding, error) {
	server, err := s.settings(ctx)
	if err != nil {
		return nil, err
	}
	if report := backend.FreeConnsReport(ctx); report != nil {
		if free, err := pool.Run(ctx, s.pool, pool.Collecting, s.freeConns); err == nil { // a compatible server may not say
			report(free)
		}
	}
	persistence := locker.Finding{Topic: "persistence", Message: "locks and job records survive a crash"}
	if server.unsynced() {
		persistence.Severity = locker.SeverityWarning
		persistence.Message = "a crash or power loss can free locks and lose the latest job records: set " + s.sql.durability +
			"; commits then wait for the disk and any synchronous replica"
	} else if !server.durable() {
		persistence.Message = "unknown: the server does not report " + s.sql.durability
	}
	permissions := locker.Finding{Topic: "permissions", Message: "the user can read and write " + s.sql.table}
	for _, probe := range []string{
		"INSERT INTO {table} ({columns}) SELECT {columns} FROM {table} WHERE false",
		"UPDATE {table} SET token = 0 WHERE lock_key = {empty} AND token < 0 {limit}",
		"DELETE FROM {table} WHERE lock_key = {empty} AND token < 0 {limit}",
	} {
		if err := s.exec(ctx, s.sql.expand(probe)); dberr.Classify(err) == sqlerr.Denied {
			permissions.Severity = locker.SeverityWarning
			permissions.Message = err.Error()
		} else if err != nil {
			return nil, err
		}
	}
	if s.postgresSays(ctx, "SELECT row_security_active($1::text)", s.sql.table) {
		permissions.Severity = locker.SeverityWarning
		permissions.Message = rowSecurityAdvice(s.sql.table)
	}
	findings := []locker.Finding{
		persistence,
		permissions,
		{Topic: "pooler", Message: "table locks need no session state, so a pooler is safe"},
		{Topic: "replicas", Message: "not examined: a failover keeps locks only if replication is synchronous"},
	}
	cluster, err := s.reviewCluster(ctx)
	if err != nil {
		return nil, err
	}
	findings = append(findings, cluster...)
	if s.postgresSays(ctx, "SELECT count(*) > 1 FROM pg_class WHERE relname = 'locker_guards'") {
		findings = append(findings, locker.Finding{
			Topic: "guards", Severity: locker.SeverityWarning,
			Message: "several schemas have a table locker_guards: roles with different search paths do not fence each other",
		})
	}
	if s.postgresSays(ctx, pgpublication.Covers(s.sql.table)) {
		findings = append(findings, pgpublication.Finding(s.sql.create, s.records.Create, PostgresGuardTable))
	}
	_, leasesErr := s.leasesKey(ctx)
	_, recordsErr := s.recordsKey(ctx)
	for _, err := range []error{leasesErr, recordsErr} {
		if errors.Is(err, errNoKey) || errors.Is(err, errForeignTable) {
			findings = append(findings, locker.Finding{Topic: "schema", Severity: locker.SeverityUnsafe, Message: err.Error()})
		} else if err != nil {
			return nil, err
		}
	}
	return findings, nil
}

// freeConns returns how many more connections the server would accept.
func (s *store) freeConns(c pool.Session) (free int, err error) {
	if s.sql.postgres {
		err = c.Query(func(rows *sql.Rows) error { return rows.Scan(&free) }, backend.PostgresFreeConns)
		return free, err
	}
	var limit, userLimit, open int
	limitsErr := c.Query(func(rows *sql.Rows) error { return rows.Scan(&limit, &userLimit) },
		"SELECT @@max_connections, @@max_user_connections LIMIT 1")
	openErr := c.Query(func(rows *sql.Rows) error { return rows.Scan(new(string), &open) },
		"SHOW GLOBAL STATUS LIKE 'Threads_connected'")
	if err := errors.Join(limitsErr, openErr); err != nil || userLimit <= 0 {
		return limit - open, err
	}
	own, err := c.Texts("SHOW PROCESSLIST") // the user's own, unless it has the PROCESS privilege
	return min(limit-open, userLimit-len(own)), err
}

// postgresSays reports whether the server is PostgreSQL and the query returns true. A compatible
// server may lack what the query needs, so an error counts as false.
func (s *store) postgresSays(ctx context.Context, query string, args ...any) bool {
	if !s.sql.postgres {
		return false
	}
	rows, err := pool.Run(ctx, s.pool, pool.Collecting, func(c pool.Session) ([][]string, error) { return c.Texts(query, args...) })
	if err != nil || len(rows) != 1 {
		return false
	}
	return rows[0][0] == "true"
}
