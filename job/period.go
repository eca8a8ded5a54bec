package job

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const maxPeriodLength = 128

// shortestMonth limits the Offset of a job with Months.
const shortestMonth = 28 * 24 * time.Hour

const longestMonth = 31 * 24 * time.Hour

// PeriodAt returns the name of the period for a call at the given time, or "" if the job has none.
// To fix the period before waiting for the lock that you pass to [Job.DoLocked], set [Job.At].
func (j Job) PeriodAt(now time.Time) (string, error) {
	if err := j.validatePeriod(); err != nil {
		return "", err
	}
	if j.length() == "" {
		return strings.Clone(j.Period), nil
	}
	return j.periodName(now), nil
}

// periodName is PeriodAt for a valid job with Every or Months.
func (j Job) periodName(t time.Time) string { return j.start(t).Format(time.RFC3339Nano) }

func (j Job) validatePeriod() error {
	switch {
	case j.Every < 0:
		return fmt.Errorf("invalid Every %v: the duration must not be negative", j.Every)
	case j.Months < 0 || j.Months > 1200:
		return fmt.Errorf("invalid Months %d: the limit is 1 to 1200", j.Months)
	case j.Every > 0 && j.Period != "":
		return errors.New("set Period or Every, not both")
	case j.Months > 0 && (j.Every > 0 || j.Period != ""):
		return errors.New("set only one of Period, Every and Months")
	case j.Offset != 0 && j.length() == "":
		return errors.New("an Offset needs Every or Months")
	case j.Offset != 0 && j.Offset.Abs() >= j.shortest():
		return fmt.Errorf("the offset %v must be shorter than the period", j.Offset)
	case printable(j.Period, maxPeriodLength) != j.Period:
		return fmt.Errorf("the period must be printable UTF-8 of at most %d bytes", maxPeriodLength)
	}
	return j.checkZone()
}

// length describes the length of the job's periods, or is "" if they do not follow the clock.
func (j Job) length() string {
	switch {
	case j.Every > 0:
		return j.Every.String()
	case j.Months > 0:
		return fmt.Sprint(j.Months, "mo")
	}
	return ""
}

// longestPeriod returns about the longest period of a job with the given [Job.length].
func longestPeriod(length string) (_ time.Duration, ok bool) {
	if count, inMonths := strings.CutSuffix(length, "mo"); inMonths {
		months, err := strconv.Atoi(count)
		return time.Duration(months) * longestMonth, err == nil
	}
	every, err := time.ParseDuration(length)
	return every, err == nil
}

// shortest returns about the length of the shortest period.
func (j Job) shortest() time.Duration { return j.Every + time.Duration(j.Months)*shortestMonth }

// start returns the time that names the period of a call at t.
func (j Job) start(t time.Time) time.Time {
	t = t.Add(-j.Offset).In(cmp.Or(j.Location, time.UTC))
	if j.Months == 0 {
		return periodStart(t, j.Every)
	}
	month := 12*t.Year() + int(t.Month()-time.January)
	month -= month % j.Months
	return onClock(time.Date(month/12, time.January+time.Month(month%12), 1, 0, 0, 0, 0, time.UTC), t.Location())
}

// periodStart rounds t down to a multiple of every on the clock of its time zone.
func periodStart(t time.Time, every time.Duration) time.Time {
	clock := clockAt(t)
	start := clock.Truncate(every) // counts from the zero time, which is a Monday
	if every <= time.Hour {
		return t.Add(start.Sub(clock)) // the hour that repeats in autumn has periods of its own
	}
	return onClock(start, t.Location())
}

// onClock is the inverse of clockAt. If the zone skipped that time, it returns when the clocks changed.
func onClock(clock time.Time, zone *time.Location) time.Time {
	local := time.Date(clock.Year(), clock.Month(), clock.Day(),
		clock.Hour(), clock.Minute(), clock.Second(), clock.Nanosecond(), zone)
	if clockAt(local).Before(clock) {
		_, local = local.ZoneBounds()
	}
	return local
}

// clockAt returns the time in UTC that shows the same date and time as t does in its zone.
func clockAt(t time.Time) time.Time {
	_, offset := t.Zone()
	return t.UTC().Add(time.Duration(offset) * time.Second)
}

// comparePeriods orders two names as [Job.Period] describes.
func comparePeriods(a, b string) int {
	ta, errA := time.Parse(time.RFC3339, a)
	tb, errB := time.Parse(time.RFC3339, b)
	if errA == nil && errB == nil {
		return ta.Compare(tb)
	}
	return strings.Compare(padNumbers(a), padNumbers(b))
}

var number = regexp.MustCompile(`[0-9]+`)

// padNumbers gives all numbers in a name one length, so that they sort as text.
func padNumbers(name string) string {
	return number.ReplaceAllStringFunc(name, func(n string) string {
		return strings.Repeat("0", max(maxPeriodLength-len(n), 0)) + n
	})
}
