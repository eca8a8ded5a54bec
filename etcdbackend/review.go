package etcdbackend

import (
	"context"
	"errors"
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/rpc"
)

// Review implements [locker.Reviewer]. It reports on the size of the cluster, on one member's
// storage and alarms, on compaction, and on the user's permissions.
func (b *Backend) Review(ctx context.Context) (findings []locker.Finding, err error) {
	reviews := []struct {
		topic string
		run   func(context.Context) (locker.Finding, error)
	}{
		{"replicas", b.reviewMembers},
		{"storage", b.reviewStorage},
		{"compaction", b.reviewCompaction},
		{"permissions", b.reviewPermissions},
	}
	err = b.do(ctx, "review", "", func(ctx context.Context) error {
		for _, review := range reviews {
			finding, err := review.run(ctx)
			if err != nil {
				if errors.Is(err, locker.ErrUnavailable) || ctx.Err() != nil {
					return err
				}
				finding = warning("not checked: " + err.Error())
			}
			finding.Topic = review.topic
			findings = append(findings, finding)
		}
		return nil
	})
	return findings, err
}

func warning(message string) locker.Finding {
	return locker.Finding{Severity: locker.SeverityWarning, Message: message}
}

func (b *Backend) reviewMembers(ctx context.Context) (locker.Finding, error) {
	members, err := b.members(ctx)
	if err != nil {
		return locker.Finding{}, err
	}
	voters := 0
	for _, m := range members {
		if !m.IsLearner {
			voters++
		}
	}
	if voters < 3 {
		return warning("the cluster has fewer than 3 voting members, so locks cannot be renewed " +
			"while one is down, although job records survive a crash; run 3 or 5"), nil
	}
	return locker.Finding{
		Message: fmt.Sprintf("locks, tokens and job records survive a crash, and the loss of %d of %d voting members", (voters-1)/2, voters),
	}, nil
}

func (b *Backend) status(ctx context.Context) (*pb.StatusResponse, error) {
	r := rpc.Do(ctx, b.conn.Reads, func(ctx context.Context) (*pb.StatusResponse, error) {
		resp, err := pb.NewMaintenanceClient(b.client.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
		return resp, b.conn.Verify(resp.GetHeader(), err)
	})
	return r.Reply, r.Err
}

// exceeds reports whether the database has used more than that part of its quota. 3.5 reports no quota.
func exceeds(status *pb.StatusResponse, percent int64) bool {
	return status.GetDbSizeQuota() > 0 && status.GetDbSize() > status.GetDbSizeQuota()/100*percent
}

func (b *Backend) reviewStorage(ctx context.Context) (locker.Finding, error) {
	status, err := b.status(ctx)
	switch {
	case err != nil:
		return locker.Finding{}, err
	case len(status.Errors) > 0:
		return warning(fmt.Sprintf("the server reports %q; see etcdctl alarm list", strings.Join(status.Errors, "; "))), nil
	case exceeds(status, 80):
		return warning("the database has used over 80% of --quota-backend-bytes, and grants no locks " +
			"once it is full; set --auto-compaction-retention and defragment, which blocks each member while it runs"), nil
	}
	return locker.Finding{Message: fmt.Sprintf("no alarms; the database uses %.1f MB", float64(status.DbSize)/1e6)}, nil
}

const (
	// youngHistory is the number of revisions up to which a store may simply not have compacted yet.
	youngHistory = 10_000
	// longHistory is the number of lock revisions that fill about a quarter of the default quota.
	longHistory = 3_000_000
)

// reviewCompaction reads at old revisions, because etcd does not report its compaction settings.
func (b *Backend) reviewCompaction(ctx context.Context) (locker.Finding, error) {
	const advice = "a full database refuses the writes of all applications; " +
		"run the servers with --auto-compaction-retention=10m, unless another application needs older revisions"
	revision, err := b.queues.Revision(ctx)
	if err != nil {
		return locker.Finding{}, err
	}
	compacted, err := b.queues.Compacted(ctx, max(1, revision-longHistory))
	switch {
	case err != nil:
		return locker.Finding{}, err
	case compacted:
		return locker.Finding{Message: "old revisions are compacted"}, nil
	case b.isYoung(ctx, revision):
		return locker.Finding{Message: "too few revisions to tell; make sure that the servers run " +
			"with --auto-compaction-retention"}, nil
	}
	return warning(fmt.Sprintf("the last %d revisions have not been compacted, and %s",
		min(revision, longHistory), advice)), nil
}

// isYoung reports whether the store may simply not have compacted yet. The size counts too, because
// one revision can hold many locks.
func (b *Backend) isYoung(ctx context.Context, revision int64) bool {
	status, _ := b.status(ctx) // reviewStorage reports a failure
	return revision < youngHistory && !exceeds(status, 25)
}

func (b *Backend) reviewPermissions(ctx context.Context) (locker.Finding, error) {
	err := b.queues.Probe(ctx)
	if errors.Is(err, rpctypes.ErrPermissionDenied) || errors.Is(err, rpctypes.ErrUserEmpty) {
		return warning(rpc.Explain(err).Error()), nil
	}
	return locker.Finding{Message: "the user can read and write under the key prefix"}, err
}
