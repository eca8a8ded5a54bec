package job

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"
)

const maxPeriodLength = 128

// PeriodAt returns the name of the period for a call at the given time, or "" if the job has none.
// Use it to fix the period before waiting for the lock that you pass to [Job.DoLocked].
func (j Job) PeriodAt(now time.Time) (string, error) {
	switch {
	case j.Every < 0:
		return "", fmt.Errorf("invalid Every %v: the duration must not be negative", j.Every)
	case j.Every > 0 && j.Period != "":
		return "", errors.New("set Period or Every, not both")
	case j.Every > 0:
		return periodStart(now.In(cmp.Or(j.Location, time.UTC)), j.Every).Format(time.RFC3339Nano), nil
	case printable(j.Period, maxPeriodLength) != j.Period:
		return "", fmt.Errorf("the period must be printable UTF-8 of at most %d bytes", maxPeriodLength)
	}
	return j.Period, nil
}

// periodStart rounds t down to a multiple of every on the clock of its time zone.
func periodStart(t time.Time, every time.Duration) time.Time {
	clock := clockAt(t)
	start := clock.Truncate(every) // counts from the zero time, which is a Monday
	if every <= time.Hour {
		return t.Add(start.Sub(clock)) // the hour that repeats in autumn has periods of its own
	}
	local := time.Date(start.Year(), start.Month(), start.Day(),
		start.Hour(), start.Minute(), start.Second(), start.Nanosecond(), t.Location())
	if clockAt(local).Before(start) { // the clocks skipped the start, so the period begins when they changed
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
