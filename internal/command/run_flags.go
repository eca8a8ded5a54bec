package command

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/command/supervise"
	"github.com/locker/locker/internal/shellword"
	"github.com/locker/locker/internal/ticket"
)

const runHelp = `Waits for the lock, renews it while COMMAND runs, and then releases it.
The lock also covers COMMAND's background steps. Start a daemon with setsid.
COMMAND gets locker's standard streams, terminal and signals, and these
environment variables:

  LOCKER_KEY     the key; with --permits, the key of the slot
  LOCKER_TOKEN   the fencing token, greater than any earlier one for that key
  LOCKER_TOKENS  the tokens of --key and each --extra-key, space-separated
  LOCKER_SLOT    the slot, from 0 to one less than --permits
  LOCKER_TTL     the TTL

If renewals keep failing, COMMAND gets SIGTERM one --grace period before the
lock expires, and SIGKILL when it expires. If the lock is revoked or
--max-hold is reached, it gets SIGTERM at once and SIGKILL after --grace,
or when the lock would have expired if that is sooner.
Then --on-lost runs, and locker exits with 76. On Linux these signals go to
all of COMMAND's descendants, and elsewhere to its process group.

--on-lost gets the same variables, LOCKER_LOST_KEY, and LOCKER_REASON, which
is "expiring", "expired", "taken", "disconnected" or "max hold".

With a ticket from "locker acquire", COMMAND runs under that lock, which
stays held for the next step. The exit code is 76 if the lock has ended, and
75 if another step has it. LOCKER_TICKET is ignored if --key names another
lock, and is not passed on to COMMAND.

Runs with --shared hold the key together. A waiting run without it stops new
ones. Their tokens are in no particular order, so do not write with them.

--record keeps a record of the key's runs beside the lock. --recover,
--keep-checkpoint, --once-per and --period imply it. A run succeeds if
COMMAND exits with 0 without being told to stop. Any other run is unfinished.
COMMAND and --recover can then call "locker checkpoint", and also get these
variables, which are empty if unknown:

  LOCKER_RUN                the name of this run
  LOCKER_PERIOD             --period, or the period's start in RFC 3339,
                            without --period-offset
  LOCKER_RESUME             the checkpoint of this period's unfinished run
  LOCKER_LAST_PERIOD        the last period that succeeded
  LOCKER_PREVIOUS_RUN       the name of the last run that started COMMAND
  LOCKER_PREVIOUS_PERIOD    its period
  LOCKER_PREVIOUS_TOKEN     its token
  LOCKER_PREVIOUS_OUTCOME   "succeeded", "failed" or "vanished"

With -E 0, a period that has not succeeded is skipped only after a wait of
one --ttl, even with --no-wait, because the holder may have died.

--recover needs /bin/sh. If the script fails, COMMAND does not start, and
locker exits with its code.

Without --wait, locker waits for the lock indefinitely, but gives up if the
server is unavailable. Other clients can read the key, so keep secrets out.

If a job runs locker on a key that its own run holds, the inner one exits
with 64, unless it has --wait or --no-wait. LOCKER_HELD lists those keys.

Examples:
  # One at a time on this host.
  locker run --url file: --key report -- ./report.sh

  # Once a day, although cron starts it on several hosts. Needs LOCKER_URL.
  locker run --key report --wait 1h --done-exit-code 0 \
    --once-per day --time-zone Europe/Berlin \
    --max-hold 50m --ttl 1m --grace 5s -- ./report.sh

  # Clean up first if the last run failed or crashed.
  locker run --key import --recover ./clean-up.sh -- ./import.sh

  # Wait for up to a minute, and send an alert if the lock is lost.
  locker run --key migrations --wait 1m --on-lost ./alert.sh -- ./migrate.sh`

// The headings under which help lists the flags of run.
const (
	lockGroup   = "CHOOSING THE LOCK"
	waitGroup   = "WAITING FOR THE LOCK"
	holdGroup   = "HOLDING AND LOSING THE LOCK"
	recordGroup = "RECOVERY AND CHECKPOINTS"
	periodGroup = "RUNNING ONCE PER PERIOD"
)

// runOptions is the command line of run.
type runOptions struct {
	key, holder, onLost string
	extraKeys           []string
	ttl, grace, wait    time.Duration
	minHold, maxHold    time.Duration
	noWait, shared      bool
	permits, heldCode   int
	ticket              *ticket.Fields // nil if the run acquires the lock itself
	recordOptions

	argv []string // the child's
	path string   // of its program
}

func runCommand() *cli.Command {
	var o runOptions
	script := &cli.StringFlag{
		Name: "command", Aliases: []string{"c"}, OnlyOnce: true,
		Usage: "run `SCRIPT` with sh instead of COMMAND",
	}
	return &cli.Command{
		Name:                      "run",
		Usage:                     "hold a lock while a command runs",
		UsageText:                 "locker run [options] -- COMMAND [ARGUMENT...]\nlocker run [options] -c SCRIPT",
		Description:               runHelp,
		Flags:                     slices.Concat(o.flags(), o.recordFlags(), []cli.Flag{script}),
		CustomHelpTemplate:        groupedHelp,
		StopOnNthArg:              new(1), // everything from the job's name on belongs to the job
		UseShortOptionHandling:    true,
		DisableSliceFlagSeparator: true, // keys may contain commas
		Action: func(ctx context.Context, cmd *cli.Command) error {
			if !supervise.Supported {
				printMessage("not supported on %s, where locker cannot stop a command that loses its lock", runtime.GOOS)
				return exitError(exitCannotRun)
			}
			if err := o.parse(cmd); err != nil {
				return err
			}
			t, err := sharedTarget(cmd)
			if err != nil {
				return err
			}
			if t.isAdvisory() && o.holder != "" { // advisory locks have no label, but sessions do
				t = t.withDefault("application_name", o.holder)
			}
			return newJob(o).run(ctx, t)
		},
	}
}

func (o *runOptions) flags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{
			Name: "key", Category: lockGroup, Destination: &o.key,
			Usage: "the lock's `NAME`; required, except with a ticket",
		},
		&cli.StringSliceFlag{
			Name: "extra-key", Category: lockGroup, Destination: &o.extraKeys,
			Usage: "also lock `NAME`; the command runs only while it has every key",
		},
		&cli.StringFlag{
			Name: "ticket", Category: lockGroup,
			Usage: "run under the lock of `TICKET`, and keep it", DefaultText: "$" + ticketVariable,
		},
		&cli.IntFlag{
			Name: "permits", Category: lockGroup, Destination: &o.permits, Value: 1,
			Usage: "allow up to `N` holders of each key",
		},
		&cli.BoolFlag{
			Name: "shared", Category: lockGroup, Aliases: []string{"s"}, Destination: &o.shared,
			Usage: "lock as a reader, which excludes only runs without --shared",
		},
		&cli.StringFlag{
			Name: "holder", Category: lockGroup, Destination: &o.holder,
			Usage: "the `LABEL` that others see", DefaultText: "user, host, pid and program name",
		},
		&durationFlag{
			Name: "wait", Category: waitGroup, Destination: &o.wait,
			Usage: "how long to wait for the server and the lock",
		},
		&cli.BoolFlag{
			Name: "no-wait", Category: waitGroup, Aliases: []string{"n", "nb", "nonblock"}, Destination: &o.noWait,
			Usage: "exit at once if the lock is held",
		},
		&durationFlag{
			Name: "timeout", Category: waitGroup, Aliases: []string{"w"},
			Usage: "like --wait, but 0 means --no-wait, as in flock",
		},
		&cli.IntFlag{
			Name: "conflict-exit-code", Category: waitGroup, Aliases: []string{"E"}, Destination: &o.heldCode, Value: exitHeld,
			Usage: "exit with `CODE` if COMMAND is skipped; 0 also prints nothing",
		},
		&durationFlag{
			Name: "ttl", Category: holdGroup, Destination: &o.ttl, Value: 15 * time.Second,
			Usage: "how long the lock outlasts a dead holder, from 10ms to 24d",
		},
		&durationFlag{
			Name: "min-hold", Category: holdGroup, Destination: &o.minHold,
			Usage: "keep the lock for at least this long, even if the command exits sooner",
		},
		&durationFlag{
			Name: "max-hold", Category: holdGroup, Destination: &o.maxHold,
			Usage: "stop the command after this long; a wait for keys does not count",
		},
		&durationFlag{
			Name: "grace", Category: holdGroup, Destination: &o.grace,
			Usage: "the time from SIGTERM to SIGKILL, up to 2/3 of the TTL", DefaultText: "1/3",
		},
		&cli.StringFlag{
			Name: "on-lost", Category: holdGroup, Destination: &o.onLost,
			Usage: "if the lock is lost, run `SCRIPT` with sh after the command has exited",
		},
	}
}

// parse validates the command line and fills in defaults.
func (o *runOptions) parse(cmd *cli.Command) (err error) {
	o.argv = cmd.Args().Slice()
	if err := cmp.Or(checkValues(cmd), checkJob(cmd), o.checkRanges(cmd), o.parseRecord(cmd)); err != nil {
		return err
	}
	if o.shared && o.record {
		return usagef("--shared cannot be combined with --%s: a job has one holder", recordingFlag(cmd))
	}
	if cmd.IsSet("command") {
		o.argv = []string{"sh", "-c", cmd.String("command")}
	}
	if cmd.IsSet("timeout") {
		o.wait = cmd.Duration("timeout")
		o.noWait = o.wait == 0
	}
	o.grace = cmp.Or(o.grace, o.ttl/3)
	if err := o.parseTicket(cmd); err != nil {
		return err
	}
	if o.path, err = lookPath(cmd, o.argv[0]); err != nil { // first, because it can tell where the key went
		return err
	}
	return o.parseKeys(cmd)
}

func (o *runOptions) checkRanges(cmd *cli.Command) error {
	switch {
	case o.ttl < locker.MinTTL || o.ttl > locker.MaxTTL:
		return usagef("--ttl %v: must be between %v and %dd", o.ttl, locker.MinTTL, locker.MaxTTL/day)
	case cmd.IsSet("wait") && o.noWait, cmd.IsSet("timeout") && (cmd.IsSet("wait") || o.noWait):
		return usagef("use only one of --wait, --no-wait (-n) and --timeout (-w)")
	case cmd.IsSet("wait") && o.wait <= 0:
		return usagef("--wait %v: must be positive; use --no-wait to try once", o.wait)
	case cmd.Duration("timeout") < 0:
		return usagef("--timeout (-w) %v: must not be negative", cmd.Duration("timeout"))
	case o.minHold < 0:
		return usagef("--min-hold %v: must not be negative", o.minHold)
	case cmd.IsSet("max-hold") && o.maxHold <= 0:
		return usagef("--max-hold %v: must be positive", o.maxHold)
	case o.maxHold > 0 && o.minHold > o.maxHold:
		return usagef("--min-hold %v: must not exceed --max-hold %v", o.minHold, o.maxHold)
	case cmd.IsSet("grace") && o.grace <= 0:
		return usagef("--grace %v: must be positive", o.grace)
	case o.grace > maxGrace(o.ttl):
		return o.graceTooLong()
	case o.permits < 1 || o.permits > locker.MaxPermits:
		return usagef("--permits %d: must be between 1 and %d", o.permits, locker.MaxPermits)
	case o.shared && o.permits > 1:
		return usagef("--shared cannot be combined with --permits: the number of readers is unlimited")
	case o.shared && o.minHold > 0:
		return usagef("--shared cannot be combined with --min-hold: a reader does not stop another run")
	case o.heldCode < 0 || o.heldCode > 255:
		return usagef("--conflict-exit-code (-E) %d: must be between 0 and 255", o.heldCode)
	}
	return nil
}

// maxGrace returns the longest grace period for a TTL. It leaves a third of the TTL for a renewal and
// its retries.
func maxGrace(ttl time.Duration) time.Duration { return ttl * 2 / 3 }

// graceTooLong names the limit for --grace, and the TTL that would allow the given value.
func (o *runOptions) graceTooLong() error {
	limit := maxGrace(o.ttl).Truncate(time.Millisecond)
	text := fmt.Sprintf("--grace %v: must be at most %v, which is two thirds of --ttl %v", o.grace, limit, o.ttl)
	// With this TTL, a failed renewal can be retried for a third of the TTL, as by default.
	if o.grace <= locker.MaxTTL/3 {
		text += fmt.Sprintf("; lower it, or set --ttl %v before --", 3*o.grace)
	}
	return usagef("%s", text)
}

func (o *runOptions) parseKeys(cmd *cli.Command) error {
	switch {
	case cmd.IsSet("key") && o.key == "":
		return usagef("--key is empty")
	case slices.Contains(o.extraKeys, ""):
		return usagef("--extra-key is empty")
	case o.key == "":
		return usagef("--key is missing; write --key NAME before --, with a name that only this job has. "+
			"To keep the lock and record that it had without --key, write --key %s unless that contains a secret",
			o.formerKey(cmd))
	}
	for _, key := range o.keys() {
		if err := (locker.Request{Key: key, ID: "x", TTL: o.ttl, Holder: o.holder}).Validate(); err != nil {
			return usageError{err}
		}
		// A ticket's key is already locked, and a job's command line may end in white space.
		deliberate := o.ticket != nil || key == strings.Join(o.argv, " ")
		if err := checkKey(key); err != nil && !deliberate {
			return err
		}
		noteKey(key)
	}
	noteName(o.holder)
	return nil
}

// formerKey says how to write the child's words, joined by spaces, without showing its arguments.
func (o *runOptions) formerKey(cmd *cli.Command) string {
	switch {
	case cmd.IsSet("command"):
		return "'sh -c SCRIPT' with its script for SCRIPT,"
	case len(o.argv) > 1:
		return shellword.Quote(o.argv[0]+" ARGUMENTS") + " with its arguments, joined by spaces, for ARGUMENTS,"
	}
	return shellword.Quote(o.argv[0])
}

func (o *runOptions) keys() []string { return append([]string{o.key}, o.extraKeys...) }

// program names the child without its arguments, which may contain secrets.
func (o *runOptions) program() string { return filepath.Base(o.argv[0]) }

func (o *runOptions) label() string { return cmp.Or(o.holder, defaultLabel(o.program())) }

func defaultLabel(program string) string {
	return strings.ToValidUTF8(fmt.Sprintf("%s%d: %s", labelPrefix(), os.Getpid(), program), "?")
}

// labelPrefix returns the part of the default label that precedes the process ID.
func labelPrefix() string {
	host, _ := os.Hostname() // the label is useful without it
	user := cmp.Or(os.Getenv("USER"), os.Getenv("LOGNAME"), fmt.Sprint("uid ", os.Getuid()))
	return fmt.Sprintf("%.64s@%s pid ", user, host)
}
