package job

import (
	"context"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/locker/locker/internal/locklog"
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
	add("schedule", w.schedule)
	add("flags", w.backfill)
	locklog.From(ctx).LogAttrs(ctx, slog.LevelWarn, w.message, attrs...)
}

// toBackfill ends the message of a warning that has flags for a backfill.
const toBackfill = "; to run that period, repeat the command with these flags, or use Job.Force"

func backfillFlags(period string) string { return "--period " + shellword.Quote(period) + " --force" }

// zoneWarning is for a start that was skipped because the periods are not in the host's zone.
func zoneWarning(skipped Job) warning {
	skipped.Location = hostZone()
	period := skipped.periodName(skipped.At)
	zone := "--time-zone " + hostZoneName()
	return warning{
		message: "an earlier start was skipped, which left a period of this host's time zone without a run; " +
			"periods are in UTC unless you set the zone of the schedule (Job.Location), which can change their dates" + toBackfill,
		skipped: skipped.At, period: period, schedule: zone, backfill: zone + " " + backfillFlags(period),
	}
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
	if period := skipped.periodName(skipped.At.Add(nearBoundary)); period != running {
		w.message += toBackfill
		w.period = period
		w.backfill = backfillFlags(period)
	}
	return w
}

func lateRetryWarning(unfinished string) warning {
	return warning{
		message: "this run counts for a new period, so if it succeeds, that period's scheduled start will be skipped; " +
			"it leaves an earlier one unfinished" + toBackfill,
		period: unfinished, backfill: backfillFlags(unfinished),
	}
}

func supersededWarning(period, newest string) warning {
	return warning{
		message: "the job was skipped, although its period may never have run" + toBackfill,
		period:  period, newest: newest, backfill: backfillFlags(period),
	}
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
