package command

import (
	"cmp"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // for --time-zone in a container without a zone database

	jobs "github.com/locker/locker/job"
)

// periodUnits maps the words that --once-per accepts to a Job whose period is one such unit.
var periodUnits = map[string]jobs.Job{
	"second": {Every: time.Second}, "sec": {Every: time.Second},
	"minute": {Every: time.Minute}, "min": {Every: time.Minute},
	"hour": {Every: time.Hour}, "hourly": {Every: time.Hour}, "h": {Every: time.Hour},
	"day": {Every: day}, "daily": {Every: day}, "d": {Every: day},
	"week": {Every: 7 * day}, "weekly": {Every: 7 * day}, "w": {Every: 7 * day},
	"month": {Months: 1}, "monthly": {Months: 1}, "mo": {Months: 1},
	"quarter": {Months: 3}, "quarterly": {Months: 3},
	"year": {Months: 12}, "yearly": {Months: 12}, "y": {Months: 12},
}

var (
	countedUnit = regexp.MustCompile(`^@?(\d{0,3}) ?([a-z]+?)s?$`) // such as "@daily" or "2 weeks"
	capitalM    = regexp.MustCompile(`^\d+ ?M$`)
)

// parseLength returns a Job with the Every or Months that text describes.
func parseLength(text string) (jobs.Job, error) {
	text = strings.TrimSpace(text)
	if capitalM.MatchString(text) {
		return jobs.Job{}, errors.New("a capital M can mean minutes or months; write m for minutes, or mo for months")
	}
	text = strings.ToLower(text)
	if m := countedUnit.FindStringSubmatch(text); m != nil {
		digits, word := m[1], m[2]
		count, _ := strconv.Atoi(cmp.Or(digits, "1")) // the pattern admits only small numbers
		if unit, ok := periodUnits[word]; ok && count > 0 {
			return jobs.Job{Every: time.Duration(count) * unit.Every, Months: count * unit.Months}, nil
		}
	}
	switch every, err := parseDuration(text); {
	case err != nil:
		return jobs.Job{}, errors.New("write hour, day, week or month, or a length such as 15m, 6h, 2w or 3mo")
	case every < time.Second:
		return jobs.Job{}, errors.New("must be at least 1s")
	default:
		return jobs.Job{Every: every}, nil
	}
}

var zoneOffset = regexp.MustCompile(`(?i)^(UTC|GMT)? ?[+-]\d`)

// parseZone loads a time zone, whatever the case of its name.
func parseZone(name string) (*time.Location, error) {
	for _, spelling := range []string{name, strings.ToUpper(name), capitalizeZone(name)} {
		if zone, err := time.LoadLocation(spelling); err == nil && name != "" {
			return zone, nil
		}
	}
	if zoneOffset.MatchString(name) {
		return nil, errors.New("an offset is ambiguous, because TZ and ISO 8601 use opposite signs, " +
			"and it ignores daylight saving time; write a name such as Europe/Berlin")
	}
	return nil, errors.New("write a name such as UTC or America/New_York")
}

var zoneWord = regexp.MustCompile(`[a-z]+`)

// capitalizeZone capitalizes each word of a name, as the zone database does for nearly all.
func capitalizeZone(name string) string {
	return zoneWord.ReplaceAllStringFunc(strings.ToLower(name), func(word string) string {
		switch {
		case slices.Contains([]string{"us", "utc", "gmt"}, word):
			return strings.ToUpper(word)
		case slices.Contains([]string{"au", "es", "of"}, word):
			return word
		}
		return strings.ToUpper(word[:1]) + word[1:]
	})
}

// parsePeriodTime reads the value of --period for a job whose periods follow the clock in zone.
func parsePeriodTime(text string, zone *time.Location) (time.Time, error) {
	if t, err := time.Parse(time.RFC3339, text); err == nil {
		return t, nil
	}
	for _, layout := range []string{"2006-01-02T15:04", "2006-01-02 15:04", time.DateOnly, "2006-01", "2006"} {
		clock, err := time.Parse(layout, text)
		if err != nil {
			continue
		}
		t := time.Date(clock.Year(), clock.Month(), clock.Day(), clock.Hour(), clock.Minute(), 0, 0, zone)
		// If the zone's clocks skipped that time, t can show an earlier one. Use the moment of the change.
		if t.Format(time.DateTime) < clock.Format(time.DateTime) {
			_, t = t.ZoneBounds()
		}
		return t, nil
	}
	return time.Time{}, errors.New("with --once-per, write a time in the period, such as 2026-12-24 or 2026-12-24T06:00")
}

// isFuturePeriod reports whether a period of spec has begun neither by its name nor by its offset.
func isFuturePeriod(spec jobs.Job, period string) bool {
	const skew = time.Minute // a scheduler on another host may have named the period
	start, err := time.Parse(time.RFC3339, period)
	return err == nil && time.Until(start.Add(min(spec.Offset, 0))) > skew
}

// spansPeriods reports whether text, which has set spec.At, is a day, month or year of several periods.
func spansPeriods(spec jobs.Job, text string) bool {
	start := spec.At.Add(-spec.Offset)
	year, month, date := start.Date()
	switch len(text) {
	case len(time.DateOnly):
	case len("2006-01"):
		month, date = month+1, 0
	case len("2006"):
		month, date = time.December, 31
	default:
		return false
	}
	end := time.Date(year, month, date, 23, 59, 59, 0, start.Location())
	first, _ := spec.PeriodAt(spec.At) // parsePeriods has validated spec
	last, _ := spec.PeriodAt(end.Add(spec.Offset))
	return first != last
}

// periodBefore returns the name of the period that precedes one of the job's own.
func periodBefore(spec jobs.Job, period string) string {
	start, _ := time.Parse(time.RFC3339, period)
	before, _ := spec.PeriodAt(start.Add(spec.Offset - time.Nanosecond))
	return before
}
