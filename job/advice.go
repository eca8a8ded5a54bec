package job

import (
	"context"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/locker/locker/internal/lockinfo"
	"github.com/locker/locker/internal/shellword"
)

// A warning asks a person to act, so it names the flags of "locker run" that do so.
type warning struct {
	message  string
	skipped  time.Time // the start that was skipped, if the warning is about one
	period   string    // that was left undone, if any
	newest   string    // the period that has superseded it, if any
	backfill string    // the flags that run it, when they are added to the job's own
	schedule string    // the flags that the job should have from now on
	check    string    // the dates that a person should check, if no backfill is certain to be right
}

func (w warning) log(ctx context.Context, key string) {
	attrs := []slog.Attr{slog.String("key", key)}
	add := func(name, value string) {
		if value != "" {
			attrs = append(attrs, slog.String(name, value))
		}
	}
	if !w.skipped.IsZero() {
		add("skipped", w.skipped.In(hostZone()).Format(time.RFC3339))
	}
	add("period", w.period)
	add("newest", w.newest)
	add("check", w.check)
	add("schedule", w.schedule)
	add("flags", w.backfill)
	lockinfo.Logger(ctx).LogAttrs(ctx, slog.LevelWarn, w.message, attrs...)
}

// These end the message of a warning that has flags. After "--", the flags would go to the job.
const (
	toSchedule = "; the flags belong before --"
	toBackfill = "; to run that period, use Job.Force, or repeat the command with these flags before --"
)

func backfillFlags(period string) string { return "--period " + shellword.Quote(period) + " --force" }

// zoneWarning is for a start that was skipped because the periods are not in the host's zone. The call
// that is about to run came at the time running.
//
// A start can have another date in the zone than in UTC, so setting the zone can leave a date out or
// repeat one. The warning has flags only if they give each date one run.
func zoneWarning(skipped Job, running time.Time) warning {
	w := warning{
		message: "an earlier start was skipped, which left a period of this host's time zone without a run; " +
			"periods are in UTC unless you set the zone of the schedule (--time-zone, or Job.Location)",
		skipped: skipped.At,
	}
	utc, local := skipped, skipped
	local.Location = hostZone()
	zone := "--time-zone " + hostZoneName()
	succeeded, begins := utc.calendarStart(skipped.At), utc.calendarStart(running)
	lost, current := local.calendarStart(skipped.At), local.calendarStart(running)
	previous := utc.start(current.Add(utc.Offset - time.Nanosecond))
	namesDates := skipped.Every%(24*time.Hour) == 0

	switch {
	case namesDates && begins.Equal(lost) && previous.Equal(lost): // UTC has fallen one period behind
		w.message += "; this run takes the skipped one's date, and setting the zone leaves out the period of " +
			"the last start before the change, so do it before the next start" + toBackfill
		w.period = local.periodName(running)
		w.schedule = zone
		w.backfill = zone + " " + backfillFlags(w.period)
	case namesDates && succeeded.Equal(lost) && begins.Equal(current): // UTC was one period ahead
		w.message += "; the run before had the skipped one's date, so check it only if the work ignores its period" + toSchedule
		w.schedule = zone
		w.check = lost.Format(time.DateOnly)
	default:
		w.message += "; setting it can repeat a period or leave one out, so check these dates and that of the change"
		w.check = dateRange(succeeded, lost, begins, current)
	}
	return w
}

// dateRange names the dates from the earliest of the times to the latest.
func dateRange(times ...time.Time) string {
	first := slices.MinFunc(times, time.Time.Compare).Format(time.DateOnly)
	last := slices.MaxFunc(times, time.Time.Compare).Format(time.DateOnly)
	if first == last {
		return first
	}
	return first + " to " + last
}

// calendarStart returns the date and time at which the period of a call at t starts, without a zone.
// It is the same for the same date in all zones, even where the clocks skip midnight.
func (j Job) calendarStart(t time.Time) time.Time {
	clock := clockAt(j.start(t))
	j.Location, j.Offset = time.UTC, 0
	return j.start(clock)
}

// boundaryWarning is for a start that was skipped because it came just before its period. Running is
// the period that is about to run.
func boundaryWarning(skipped Job, running string) warning {
	earlier := min(time.Hour, skipped.shortest()/6).Truncate(time.Minute) // -1h for a day, -10m for an hour
	w := warning{
		message: "an earlier start was skipped just before a new period, and nothing ran in its place; " +
			"give the schedule an offset that moves the boundary between periods (Job.Offset)",
		skipped: skipped.At, schedule: "--period-offset " + (skipped.Offset - earlier).String(),
	}
	period := skipped.periodName(skipped.At.Add(nearBoundary))
	if period == running {
		w.message += toSchedule
		return w
	}
	w.message += toBackfill
	w.period = period
	w.backfill = backfillFlags(period)
	return w
}

func lateRetryWarning(unfinished string) warning {
	return warning{
		message: "this run counts for a new period, so if it succeeds, that period's scheduled start will be skipped; " +
			"it leaves an earlier one unfinished" + toBackfill,
		period: unfinished, backfill: backfillFlags(unfinished),
	}
}

func supersededWarning(skipped Job, period, newest string) warning {
	w := warning{
		message: "the job was skipped, although its period may never have run" + toBackfill,
		period:  period, newest: newest, backfill: backfillFlags(period),
	}
	if namesItsPeriods := skipped.length() == ""; namesItsPeriods { // a forced run leaves the newest name in place
		w.message += "; but if the newest name is a mistake, all earlier ones are skipped until you erase the record " +
			"and its checkpoint (locker reset, or Job.Delete)"
	}
	return w
}

// hostZoneName returns a name for the host's zone that means the same on other hosts, if there is one.
func hostZoneName() string {
	link, _ := os.Readlink("/etc/localtime")
	for _, source := range []string{hostZone().String(), link} {
		if _, inDatabase, isFile := strings.Cut(source, "zoneinfo/"); isFile {
			source = inDatabase
		}
		if _, err := time.LoadLocation(source); err == nil && source != "" && source != "Local" {
			return source
		}
	}
	return "Local"
}
