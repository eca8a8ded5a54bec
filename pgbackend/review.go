package pgbackend

import (
	"context"
	"errors"
	"fmt"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgpublication"
	"github.com/locker/locker/internal/backend/pgschema"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/token"
)

// Review implements [locker.Reviewer].
func (b *Backend) Review(ctx context.Context) (findings []locker.Finding, err error) {
	err = b.call(ctx, "review", "", func(ctx context.Context) (err error) {
		findings, err = b.review(ctx)
		return err
	})
	return findings, err
}

func (b *Backend) review(ctx context.Context) ([]locker.Finding, error) {
	control, err := b.pool.Control(ctx)
	if err != nil {
		return nil, err
	}
	if report := backend.FreeConnsReport(ctx); report != nil {
		var free int64
		if err := control.Send(backend.PostgresFreeConns).Scan(ctx, &free); err == nil { // the role may not see enough
			report(int(free))
		}
	}
	sequence, readOnly := b.tokens.Lookup(ctx, control)
	if readOnly != nil && !errors.Is(readOnly, token.ErrReadOnly) {
		return nil, readOnly
	}
	var canWait, durable bool
	var standbys, guards int64
	var role, schemas string
	slowMillis := int64(-1)
	err = control.Send(query.Review).Scan(ctx, &canWait, &durable, &standbys, &slowMillis, &role, &guards, &schemas)
	if err != nil {
		return nil, err
	}
	pooler := "no connection pooler detected"
	if control.Pooled() {
		pooler = "the connection pooler keeps each client on one session"
	}
	limit := fmt.Sprintf("each client may hold %d locks, which take %d of the lock table's %d entries",
		b.opts.MaxLocks, entriesPerLock*b.opts.MaxLocks, control.LockTable)
	permissions := finding("permissions", canWait, "the role can take locks and wait for them",
		"the role cannot wait for locks: grant it USAGE ON LANGUAGE plpgsql")
	if readOnly != nil {
		permissions = finding("permissions", false, "", readOnly.Error())
	}
	findings := []locker.Finding{
		finding("tokens", sequence != 0, "tokens come from the sequence "+b.opts.Sequence, b.noSequenceWarning()),
		{Topic: "pooler", Message: pooler},
		permissions,
		finding("capacity", b.opts.MaxLocks <= defaultMaxLocks(control), limit,
			limit+": lower max_locks or raise max_locks_per_transaction, which needs a restart"),
		finding("guard", guards < 2, "the database has at most one guard table",
			"the schemas "+schemas+" each have a table locker_guards, and Guard follows search_path: "+
				"writers that use different tables do not fence each other"),
		finding("replicas", standbys == 0, "no standby is connected",
			"locks are not replicated: a failover frees them, and the old primary grants them until it is stopped"),
		finding("persistence", durable, "job records survive a crash",
			"a crash or power loss can lose the latest job records: set fsync to on"),
	}
	if logsRounds := slowMillis >= 0 && slowMillis <= 2*maxWait.Milliseconds(); logsRounds {
		findings = append(findings, slowLogFinding(slowMillis, role))
	}
	if sequence != 0 && b.says(ctx, query.IsOpenToAll(sequence)) {
		findings = append(findings, b.openSequenceFinding())
	}
	if b.says(ctx, pgpublication.Covers(b.records.Table)) {
		findings = append(findings, pgpublication.Finding(b.records.Definition(), GuardTable))
	}
	return findings, nil
}

func (b *Backend) openSequenceFinding() locker.Finding {
	sequence := b.tokens.Sequence
	return locker.Finding{Topic: "sequence", Severity: locker.SeverityWarning, Message: fmt.Sprintf(
		"every role can change the token sequence, and so make tokens go backwards: have its owner run: %s; %s",
		sequence.Grant("<each role that takes locks>"), sequence.RevokeFromAll())}
}

func slowLogFinding(millis int64, role string) locker.Finding {
	return locker.Finding{Topic: "logging", Severity: locker.SeverityWarning, Message: fmt.Sprintf(
		"log_min_duration_statement is %dms, so the server can log each round of a wait for a lock, which takes up to %v: "+
			"use table locks, or have an administrator run ALTER ROLE %s SET log_min_duration_statement = '1s'",
		millis, 2*maxWait, role)}
}

func finding(topic string, ok bool, message, warning string) locker.Finding {
	if ok {
		return locker.Finding{Topic: topic, Message: message}
	}
	return locker.Finding{Topic: topic, Severity: locker.SeverityWarning, Message: warning}
}

func (b *Backend) noSequenceWarning() string {
	sequence := b.tokens.Sequence
	denied := !b.opts.WithoutDDL // or the backend would have created it
	return fmt.Sprintf("tokens are transaction IDs, which go backwards after a dump and restore: "+
		"have an administrator run %s%s; %s", pgschema.Ensure(string(sequence), "<role>", denied), sequence.Create(), sequence.Grant("<role>"))
}
