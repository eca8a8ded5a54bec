package job

import (
	"context"
	"log/slog"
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
	lockinfo.Logger(ctx).LogAttrs(ctx, slog.LevelWarn, w.message, attrs...)
}

// These end the message of a warning that has flags. After "--", the flags would go to the job.
const (
	toSchedule = "; the flags belong before --"
	toBackfill = "; to run that period, use Job.Force, or repeat the command with these flags before --"
)

func backfillFlags(period string) string { return "--period " + shellword.Quote(period) + " --force" }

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
