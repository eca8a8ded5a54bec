package command

import (
	"context"
	"time"

	"github.com/locker/locker"
	jobs "github.com/locker/locker/job"
)

// waitBeforeSkip returns how much longer to wait for a lock that was held, or 0 to give up. A silent
// skip leaves the period to the holder, so it must first outlast the lease of one that has died.
func (j *job) waitBeforeSkip(ctx context.Context, client *locker.Client) time.Duration {
	const margin = time.Second // for a renewal in flight, and for this run to notice the expiry
	caps := client.Locker().Capabilities()
	lease := max(j.ttl, caps.MinTTL) + caps.Granularity + caps.Expiry + margin
	silent := j.periodic && j.heldCode == exitOK
	if !silent || j.wait >= lease || j.periodIsDone(ctx, client) {
		return 0
	}
	return lease - j.wait
}

// periodIsDone reports whether the run would have nothing to do, even with the lock.
func (j *job) periodIsDone(ctx context.Context, client *locker.Client) bool {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	status, _ := jobs.Job{Key: j.key}.Status(ctx, client) // a record that cannot be read shows no success
	period, _ := j.spec.PeriodAt(j.spec.At)               // parsePeriods has validated it
	unfinishedRerun := status.Last.Period == period && status.Last.Outcome != jobs.Succeeded
	return status.LastSuccess.Period == period && !unfinishedRerun && !j.spec.Force
}
