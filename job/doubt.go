package job

import "time"

// A wrong offset can put two runs of a schedule into one period, so that the second is
// skipped. That call cannot tell whether it is a scheduled run or a retry. It only notes its time
// in the record, and the next run warns if nothing has run in its place.

// nearBoundary is how close to a boundary a call must be to count as scheduled at it. It is less than
// a minute, so that a job that is retried every minute does not count.
const nearBoundary = 45 * time.Second

// minDoubtfulPeriod is the shortest period in which a call near a boundary is unlikely to be chance.
const minDoubtfulPeriod = 10 * nearBoundary

// retryWindow is the end of a period, in which the first skip is noted. A job that is retried often
// is skipped early in it, which tells it from one that is scheduled at the boundary.
const retryWindow = 4 * nearBoundary

// doubtful reports whether a call whose period has succeeded may have been meant for another period.
func (s *state) doubtful(j Job) bool {
	if j.shortest() < minDoubtfulPeriod {
		return false
	}
	period, last := j.periodName(j.At), s.LastSuccess
	ranInItsPeriod := last.Period == period && j.periodName(last.Started) == period
	if !ranInItsPeriod { // the time of a backfill says nothing about the schedule
		return false
	}
	return j.spansPeriod(last.Started, j.At, retryWindow)
}

// lostRun returns a warning for a call that is about to run, if the doubtful skip before it has cost
// the schedule a run.
func (s *state) lostRun(j Job) (w warning, lost bool) {
	skipped := j
	skipped.At = s.DoubtfulSkip
	if j.Force || skipped.At.IsZero() || !s.doubtful(skipped) { // the settings may have been corrected
		return w, false
	}
	succeeded := s.LastSuccess.Started
	retried := j.At.Sub(skipped.At) < j.shortest()*3/4
	if j.spansPeriod(succeeded, skipped.At, nearBoundary) && !retried {
		return boundaryWarning(skipped, j.periodName(j.At)), true
	}
	return w, false
}

// spansPeriod reports whether from is at the start of its period, and to within margin of its end.
func (j Job) spansPeriod(from, to time.Time, margin time.Duration) bool {
	atStart := j.start(from.Add(-nearBoundary)).Before(j.start(from))
	atEnd := j.start(to.Add(margin)).After(j.start(to))
	return atStart && atEnd
}

// leftUndone reports whether the record suggests that the work of a superseded period was not done.
func (s *state) leftUndone(j Job, period string) bool {
	// After a change of length or zone, the period's success has another name.
	last := s.LastSuccess
	newestSucceeded := s.Last.Outcome == Succeeded && last.Period == s.NewestPeriod
	if j.length() != "" && newestSucceeded && j.periodName(last.Started) == period {
		return false
	}
	if s.hasOnlyLastSuccess() && comparePeriods(period, s.SucceededPeriod) < 0 {
		return s.LastFailure.Period == period
	}
	return true
}
