package command

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/urfave/cli/v3"

	"github.com/locker/locker"
	jobs "github.com/locker/locker/job"
)

const statusHelp = `Shows the record that "locker run" keeps with --record, --recover or
--once-per. It takes no lock. The exit code is 1 if KEY has no record, or if
no run has succeeded within --max-age. The backfill of an older period does
not count. A run from the future also fails --max-age, as does a mistyped
date once it has blocked a run.

UNFINISHED lists up to ten periods whose last run failed or vanished. MISSED
lists up to ten that had no run although a later one has, whether or not
they were scheduled. To backfill one, add --period NAME --force to the job's
"locker run", before --.

--json prints an object with the fields key, running, failures (since the
last success), last, last_success, last_failure, unfinished, missed,
newest_success (the time that --max-age judges, or null), checkpoint, and
checkpoint_base64 for a checkpoint that is not text. Each of the three runs
is null, or has the fields outcome, id, token, holder, started and, if
known, ended, period and error.

Examples:
  locker status report
  locker status report --max-age 26h >/dev/null`

func statusCommand() *cli.Command {
	return &cli.Command{
		Name:        "status",
		Usage:       "show how a job's last runs ended",
		ArgsUsage:   "KEY",
		Description: statusHelp,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "json", Usage: "print JSON"},
			&durationFlag{Name: "max-age", Usage: "exit with 1 unless the last success ended within this time"},
		},
		Action: func(ctx context.Context, cmd *cli.Command) error {
			key, maxAge := cmd.Args().First(), cmd.Duration("max-age")
			if cmd.IsSet("max-age") && maxAge <= 0 {
				return usagef("--max-age %v: must be positive", maxAge)
			}
			var status jobs.Status
			err := withRecords(ctx, cmd, func(client *locker.Client, _ locker.RecordStore) (err error) {
				ctx, cancel := context.WithTimeout(ctx, serverTimeout)
				defer cancel()
				status, err = jobs.Job{Key: key}.Status(ctx, client)
				return err
			})
			switch {
			case err != nil:
			case cmd.Bool("json"):
				err = printJSON(os.Stdout, newStatusJSON(key, status), "  ")
			case status.Last.Outcome != "":
				_, err = fmt.Print(formatStatus(key, status, time.Now()))
			}
			if err != nil {
				return err
			}
			return checkAge(key, status, maxAge)
		},
	}
}

// withRecords opens the backend for a command whose argument is a job's key, and calls use.
func withRecords(ctx context.Context, cmd *cli.Command, use func(*locker.Client, locker.RecordStore) error) error {
	key := cmd.Args().First()
	if cmd.NArg() != 1 || key == "" {
		return usagef("expected one key")
	}
	noteKey(key)
	if err := (locker.Record{Key: key, Token: 1}).Validate(); err != nil {
		return usageError{err}
	}
	l, err := openToInspect(ctx, cmd)
	if err != nil {
		return err
	}
	defer l.Close()
	store, err := recordStore(l)
	if err != nil {
		return err
	}
	client, err := locker.New(l)
	if err != nil {
		return err
	}
	defer client.Close()
	return recordError(use(client, store))
}

// checkAge reports a job without a record and, unless maxAge is 0, one without a recent success.
func checkAge(key string, s jobs.Status, maxAge time.Duration) error {
	switch age := time.Since(s.NewestSuccess); {
	case s.Last.Outcome == "":
		return noRecord(key)
	case s.Err != nil && maxAge == 0:
		warn("%s", strings.TrimPrefix(s.Err.Error(), "job: "))
		return nil
	case s.Err != nil:
		printMessage("%s", strings.TrimPrefix(s.Err.Error(), "job: "))
	case maxAge == 0 || age <= maxAge:
		return nil
	case s.LastSuccess.Outcome == "":
		printMessage("%s has never succeeded", display(key))
	case !s.NewestSuccess.Equal(s.LastSuccess.Ended):
		printMessage("%s has not succeeded within --max-age; the backfill of %s does not count", display(key), display(s.LastSuccess.Period))
	default:
		printMessage("%s last succeeded %s ago, which exceeds --max-age", display(key), shortDuration(age))
	}
	return exitError(exitNo)
}

func noRecord(key string) error {
	printMessage("%s has no record", display(key))
	adviseIfURL(key)
	return exitError(exitNo)
}

type statusJSON struct {
	Key              string        `json:"key"`
	Running          bool          `json:"running"`
	Failures         int           `json:"failures"`
	Last             *jobs.Attempt `json:"last"`
	LastSuccess      *jobs.Attempt `json:"last_success"`
	LastFailure      *jobs.Attempt `json:"last_failure"`
	NewestSuccess    *time.Time    `json:"newest_success"`
	Unfinished       []string      `json:"unfinished"`
	Missed           []string      `json:"missed"`
	Checkpoint       string        `json:"checkpoint"` // JSON replaces invalid UTF-8
	CheckpointBase64 []byte        `json:"checkpoint_base64,omitempty"`
}

func newStatusJSON(key string, s jobs.Status) statusJSON {
	orNull := func(a jobs.Attempt) *jobs.Attempt {
		if a.Outcome == "" {
			return nil
		}
		return &a
	}
	out := statusJSON{
		Key: key, Running: s.Running, Failures: s.Failures, Checkpoint: string(s.Checkpoint),
		Last: orNull(s.Last), LastSuccess: orNull(s.LastSuccess), LastFailure: orNull(s.LastFailure),
		Unfinished: append([]string{}, s.Unfinished...), Missed: append([]string{}, s.Missed...), // never null
	}
	if !s.NewestSuccess.IsZero() {
		out.NewestSuccess = &s.NewestSuccess
	}
	if !utf8.Valid(s.Checkpoint) {
		out.CheckpointBase64 = s.Checkpoint
	}
	return out
}

func formatStatus(key string, s jobs.Status, now time.Time) string {
	const maxCheckpointWidth = 64
	var b strings.Builder
	row := func(name, text string) { fmt.Fprintf(&b, "%-13s %s\n", name, text) }
	attempt := func(name string, a jobs.Attempt) {
		if a.Outcome == "" {
			row(name, "none")
			return
		}
		verb, at := "ended", a.Ended
		if at.IsZero() {
			verb, at = "started", a.Started
		}
		row(name, fmt.Sprintf("%s %s (%s ago)", verb, at.Local().Format(time.DateTime), shortDuration(now.Sub(at))))
		row("  holder", fmt.Sprintf("%s, token %d", display(a.Holder), a.Token))
		if a.Period != "" {
			row("  period", display(a.Period))
		}
		if a.Error != "" {
			row("  error", display(a.Error))
		}
	}
	state := display(string(s.Last.Outcome))
	if s.Running && s.Last.Unfinished() {
		state = "recovering"
	}
	row("KEY", display(key))
	row("STATE", state)
	if s.Last.Outcome == jobs.Running {
		attempt("THIS RUN", s.Last)
	}
	attempt("LAST SUCCESS", s.LastSuccess)
	attempt("LAST FAILURE", s.LastFailure)
	if s.Failures > 0 {
		row("FAILURES", fmt.Sprint(s.Failures, " in a row"))
	}
	for _, period := range s.Unfinished {
		row("UNFINISHED", display(period))
	}
	for _, period := range s.Missed {
		row("MISSED", display(period))
	}
	if len(s.Checkpoint) > 0 {
		row("CHECKPOINT", shorten(display(string(s.Checkpoint)), maxCheckpointWidth))
	}
	return b.String()
}
