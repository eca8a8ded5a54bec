package job

import (
	"context"
	"log/slog"

	"github.com/locker/locker/internal/lockinfo"
	"github.com/locker/locker/internal/shellword"
)

// A warning asks a person to act, so it names the flags of "locker run" that do so.
type warning struct {
	message string
	period  string // that was left undone
	newest  string // the period that has superseded it, if any
}

func (w warning) log(ctx context.Context, key string) {
	attrs := []slog.Attr{slog.String("key", key), slog.String("period", w.period)}
	if w.newest != "" {
		attrs = append(attrs, slog.String("newest", w.newest))
	}
	attrs = append(attrs, slog.String("flags", "--period "+shellword.Quote(w.period)+" --force"))
	lockinfo.Logger(ctx).LogAttrs(ctx, slog.LevelWarn, w.message, attrs...)
}

// toBackfill says where the flags belong. After "--", they would go to the job.
const toBackfill = "; to run that period, use Job.Force, or repeat the command with these flags before --"

func lateRetryWarning(unfinished string) warning {
	return warning{
		message: "this run counts for a new period, so if it succeeds, that period's scheduled start will be skipped; " +
			"it leaves an earlier one unfinished" + toBackfill,
		period: unfinished,
	}
}

func supersededWarning(skipped Job, period, newest string) warning {
	w := warning{
		message: "the job was skipped, although its period may never have run" + toBackfill,
		period:  period, newest: newest,
	}
	if namesItsPeriods := skipped.length() == ""; namesItsPeriods { // a forced run leaves the newest name in place
		w.message += "; but if the newest name is a mistake, all earlier ones are skipped until you erase the record " +
			"and its checkpoint (locker reset, or Job.Delete)"
	}
	return w
}
