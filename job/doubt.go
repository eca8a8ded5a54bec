package job

import "time"

// nearBoundary is how close to a boundary a call must be to count as scheduled at it. It is less than
// a minute, so that a job that is retried every minute does not count.
const nearBoundary = 45 * time.Second

// minDoubtfulPeriod is the shortest period in which a call near a boundary is unlikely to be chance.
const minDoubtfulPeriod = 10 * nearBoundary

// doubt returns a warning if a call whose period has succeeded was probably meant for another period.
// Otherwise it returns "".
func (s *state) doubt(j Job, hostZone *time.Location) string {
	if j.shortest() < minDoubtfulPeriod {
		return ""
	}
	period, last := j.periodName(j.At), s.LastSuccess
	ranInItsPeriod := last.Period == period && j.periodName(last.Started) == period
	switch {
	case !ranInItsPeriod: // the time of a backfill says nothing about the schedule
		return ""
	case j.Location == nil && s.missesLocalPeriod(j, hostZone):
		return "the job was skipped, although a new period has begun in this host's time zone; " +
			"periods are in UTC unless you set the zone (Job.Location, or --time-zone)"
	case j.spansPeriod(last.Started, j.At):
		return "the job was skipped, although its last run was almost a whole period ago; " +
			"if it is scheduled at the boundary of two periods, move that (Job.Offset, or --period-offset)"
	}
	return ""
}

// missesLocalPeriod reports whether skipping a job whose periods are in UTC may leave a period of the
// host's zone without a run.
func (s *state) missesLocalPeriod(j Job, hostZone *time.Location) bool {
	succeeded := s.LastSuccess.Started
	local := j
	local.Location = hostZone
	if !local.start(succeeded).Before(local.start(j.At)) {
		return false
	}
	_, offsetThen := succeeded.In(hostZone).Zone()
	_, offsetNow := j.At.In(hostZone).Zone()
	if offsetThen != offsetNow { // the clocks have changed
		return true
	}
	return j.shortest() >= 24*time.Hour && !s.keepsPace(j)
}

// keepsPace reports whether the job looks like one that is started several times a period: it has
// succeeded early in this period, and also in the one before. Such a job will run again in time.
func (s *state) keepsPace(j Job) bool {
	succeeded := s.LastSuccess.Started
	begin := j.start(succeeded).Add(j.Offset)
	early := succeeded.Sub(begin) < j.shortest()/4
	previous := j.periodName(begin.Add(-time.Nanosecond))
	return early && s.hasSucceeded(previous)
}

// spansPeriod reports whether from is at the start of its period, and to at the end of its own.
func (j Job) spansPeriod(from, to time.Time) bool {
	atStart := j.start(from.Add(-nearBoundary)).Before(j.start(from))
	atEnd := j.start(to.Add(nearBoundary)).After(j.start(to))
	return atStart && atEnd
}
