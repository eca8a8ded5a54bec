package job

import (
	"context"
	"time"

	"github.com/locker/locker/internal/pace"
)

// A scheduler that is slightly early starts a job in the period before the one that it means. The time
// of the call cannot show that, because a job may also be scheduled for the end of its period. The
// record can: it shows whether the job usually starts when a period begins.

// maxEarly is how early a scheduler may be. It is less than a minute, so that it excludes a job at 23:59.
const maxEarly = 45 * time.Second

// awaitBoundary moves a call that has come early into the next period, and waits until that begins.
func (r *runner) awaitBoundary(ctx context.Context) error {
	boundary, early := r.state.intendedStart(r.job, time.Now())
	if !early {
		return nil
	}
	if !pace.Sleep(ctx, time.Until(boundary)) {
		return context.Cause(ctx)
	}
	r.job.At, r.period = boundary, r.job.periodName(boundary)
	return nil
}

// intendedStart returns when the period after that of the call begins, if the call is meant for it.
func (s *state) intendedStart(j Job, now time.Time) (boundary time.Time, early bool) {
	if j.length() == "" || j.Force {
		return boundary, false
	}
	margin := min(maxEarly, j.shortest()/10)
	boundary = j.start(j.At.Add(margin)).Add(j.Offset)
	if !boundary.After(j.At) {
		return boundary, false
	}
	// An At far from now names a period on purpose, unless the call has waited behind the next one's run.
	isNow := boundary.Sub(now) <= margin && now.Sub(boundary) <= startJitter
	takesOver := s.Last.Unfinished() && s.Last.Period == j.periodName(boundary) && s.Last.Period == j.periodName(now)
	return boundary, (isNow || takesOver) && s.startsAtBoundaries(j)
}

// startsAtBoundaries reports whether the last success began together with its period, or a failure that
// is not from an earlier period.
func (s *state) startsAtBoundaries(j Job) bool {
	atBoundary := func(a Attempt) bool {
		start, err := time.Parse(time.RFC3339, a.Period)
		return err == nil && a.Started.Sub(start.Add(j.Offset)).Abs() <= min(startJitter, j.shortest()/4)
	}
	failureIsRecent := comparePeriods(s.LastFailure.Period, s.LastSuccess.Period) >= 0
	return atBoundary(s.LastSuccess) || failureIsRecent && atBoundary(s.LastFailure)
}
