package sqlbackend

import (
	"context"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// settings holds the server settings that affect locks.
type settings struct {
	autocommit bool
	writable   bool
	durable    bool // a commit waits until it is in the log
	synced     bool // the server's other files are synced to disk too
}

func (s *store) settings(ctx context.Context) (got settings, err error) {
	err = s.run(ctx, func(ctx context.Context) error {
		return s.db.QueryRowContext(ctx, s.sql.settings).Scan(&got.autocommit, &got.writable, &got.durable, &got.synced)
	})
	return got, err
}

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
	persistence := locker.Finding{Topic: "persistence", Message: "locks survive a crash"}
	if !server.durable || !server.synced {
		persistence.Severity = locker.SeverityWarning
		persistence.Message = "a crash or power loss can free locks: set " + s.sql.durability
	}
	permissions := locker.Finding{Topic: "permissions", Message: "the user can read and write " + s.sql.table}
	for _, probe := range []string{
		"INSERT INTO {table} ({columns}) SELECT {columns} FROM {table} WHERE false",
		"UPDATE {table} SET token = 0 WHERE false",
		"DELETE FROM {table} WHERE false",
	} {
		if err := s.exec(ctx, s.sql.expand(probe)); classify(err) == denied {
			permissions.Severity, permissions.Message = locker.SeverityWarning, err.Error()
		} else if err != nil {
			return nil, err
		}
	}
	return []locker.Finding{
		persistence,
		permissions,
		{Topic: "pooler", Message: "table locks use no session state, so a pooler is safe"},
		{Topic: "replicas", Message: "not examined: a failover keeps locks only if replication is synchronous"},
	}, nil
}
