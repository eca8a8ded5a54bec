package command

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // for --time-zone in a container without a zone database

	"github.com/urfave/cli/v3"

	"github.com/locker/locker"
	jobs "github.com/locker/locker/job"
)

// recordOptions is the part of run's command line that concerns the job's record.
type recordOptions struct {
	record   bool // set by any of the flags
	recovery string
	period   string // in which locker was started, however long it then waits
}

func (o *recordOptions) recordFlags() []cli.Flag {
	return []cli.Flag{
		&cli.BoolFlag{
			Name: "record", Destination: &o.record,
			Usage: `keep a record for "locker checkpoint" and "locker status"`,
		},
		&cli.StringFlag{
			Name: "recover", Destination: &o.recovery,
			Usage: "if the last run is unfinished, first run `SCRIPT` with sh, under the lock",
		},
		&durationFlag{
			Name:  "once-per",
			Usage: "skip the command if it has succeeded in this period, such as 1h or 1d",
		},
		&cli.StringFlag{
			Name: "time-zone", Value: "UTC",
			Usage: "the `ZONE` of the periods, such as Asia/Tokyo",
		},
	}
}

func (o *runOptions) parseRecord(line *commandLine) error {
	cmd := line.command
	every, zoneName := cmd.Duration("once-per"), cmd.String("time-zone")
	implied := cmd.IsSet("recover") || cmd.IsSet("once-per")
	switch {
	case cmd.IsSet("recover") && strings.TrimSpace(o.recovery) == "":
		return usagef("--recover is empty")
	case cmd.IsSet("once-per") && every < time.Second:
		return usagef("--once-per %v: must be at least 1s", every)
	case cmd.IsSet("time-zone") && every == 0:
		return usagef("--time-zone requires --once-per")
	case implied && cmd.IsSet("record") && !o.record:
		return usagef("--recover and --once-per need the record; omit --record=false")
	case (implied || o.record) && o.permits > 1:
		return usagef("--permits cannot be combined with --record, --recover or --once-per: a job has one holder")
	}
	o.record = o.record || implied
	zone, err := time.LoadLocation(zoneName)
	if err != nil || zoneName == "" {
		return usagef("--time-zone %q: write a name such as UTC or America/New_York", zoneName)
	}
	o.period, err = jobs.Job{Every: every, Location: zone}.PeriodAt(time.Now())
	return cmp.Or(err, line.checkSwitch("record"))
}

// checkRecords refuses a backend without records before a wait for its lock. Only a call can tell,
// because it depends on the topology. Other errors are left to the run, which retries an outage.
func (j *job) checkRecords(ctx context.Context, l locker.Locker) error {
	store, err := recordStore(l)
	if err != nil {
		return err
	}
	ctx, interrupt := context.WithCancelCause(ctx)
	defer interrupt(nil)
	stopSignals := j.handleSignals(interrupt)
	reading, cancel := context.WithTimeout(ctx, longWait)
	defer cancel()
	_, err = store.ReadRecord(reading, j.key)
	if stopSignals(); errors.Is(err, errors.ErrUnsupported) {
		return recordError(err)
	}
	return interruptedBy(ctx)
}

// runRecorded runs the recovery script if that is due, and then the command. It leaves the result
// in j.exit.
func (j *job) runRecorded(ctx context.Context, client *locker.Client) {
	ctx, interrupt := context.WithCancelCause(ctx)
	defer interrupt(nil)
	stopSignals := j.handleSignals(interrupt)
	spec, finished := jobs.Job{Key: j.key, Period: j.period}, false
	spec.Work = func(ctx context.Context, run *jobs.Run) error {
		stopSignals()
		err := j.step(ctx, run, j.runProgram)
		finished = err == nil
		return err
	}
	if j.recovery != "" {
		spec.Recover = func(ctx context.Context, run *jobs.Run) error {
			stopSignals()
			defer func() { stopSignals = j.handleSignals(interrupt) }()
			return j.step(ctx, run, func() { j.runRecovery(run.Previous) })
		}
	}
	err := spec.DoLocked(ctx, client, j.locks[0])
	stopSignals()

	j.succeeded = err == nil || finished && isOutage(err)
	switch {
	case err == nil:
	case j.exit.status != nil:
		if !j.started && j.valid() && j.exit.expiring == nil {
			printMessage("--recover did not succeed (%v); %s was not started", j.exit.status, j.program())
		}
	case interruptedBy(ctx) != nil:
		j.exit.status = interruptedBy(ctx)
	case errors.Is(err, jobs.ErrDone):
		if j.heldCode != exitOK {
			printMessage("%s; %s was not started", strings.Replace(describe(err), ": job: ", ": ", 1), j.program())
		}
		j.exit.status = exitError(j.heldCode)
	default:
		j.exit.status = recordError(err)
	}
}

func (j *job) runRecovery(previous jobs.Attempt) {
	if showAdvice {
		printMessage("recovering the run with token %d, which %s", previous.Token, previous.Outcome)
	}
	script := j.recovery
	if !isTerminal(os.Stdin) {
		script = "exec </dev/null; " + script // piped input is for the command
	}
	j.exit = j.runChild("/bin/sh", []string{"sh", "-c", script})
}

// step calls runChild, which sets j.exit, and saves the child's checkpoints meanwhile. It returns
// nil if the child has finished its work.
func (j *job) step(ctx context.Context, run *jobs.Run, runChild func()) error {
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case bytes.IndexByte(run.Checkpoint, 0) >= 0: // only a Go program can have saved it
		return errors.New(`the checkpoint contains a zero byte, which LOCKER_CHECKPOINT cannot hold; "locker reset" deletes it`)
	}
	socket, stop, err := serveCheckpoints(run)
	if err != nil {
		return err
	}
	defer stop()
	j.recordEnv = recordVariables(run, socket)
	runChild()

	for _, lock := range j.locks {
		if err := lock.Err(); err != nil {
			return err
		}
	}
	if j.exit.expiring != nil {
		return fmt.Errorf("stopped because the lock %q was about to expire", j.exit.expiring.Key())
	}
	// A script with a trap often exits with 0 although the signal has cut its steps short.
	j.exit.status = cmp.Or(j.exit.status, j.exit.interrupt)
	return cmp.Or(j.exit.err, j.exit.status)
}

// recordVariables includes empty values, which replace those of an enclosing run.
func recordVariables(run *jobs.Run, socket string) map[string]string {
	var previousToken string
	if run.Previous.Token != 0 {
		previousToken = strconv.FormatUint(run.Previous.Token, 10)
	}
	return map[string]string{
		"LOCKER_CHECKPOINT":        string(run.Checkpoint),
		"LOCKER_CHECKPOINT_PERIOD": run.CheckpointPeriod,
		"LOCKER_PREVIOUS_TOKEN":    previousToken,
		"LOCKER_PREVIOUS_OUTCOME":  string(run.Previous.Outcome),
		"LOCKER_PERIOD":            run.Period,
		"LOCKER_LAST_PERIOD":       run.LastPeriod,
		socketVariable:             socket,
	}
}

func recordStore(l locker.Locker) (locker.RecordStore, error) {
	store, ok := locker.As[locker.RecordStore](l)
	if !ok {
		return nil, usagef("the %s backend keeps no job records", l.Capabilities().Backend)
	}
	return store, nil
}

// recordError makes it a usageError if the server's topology or settings rule out records.
func recordError(err error) error {
	if errors.Is(err, errors.ErrUnsupported) {
		return usagef("%s", describe(err))
	}
	return err
}
