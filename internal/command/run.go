package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/command/supervise"
)

// job is one invocation of run.
type job struct {
	runOptions
	clock    clock.Clock
	signals  supervise.Signals
	expiring chan *locker.Lock // receives a lock whose grace period has begun

	locks   []*locker.Lock // in the order of keys; nil until all are held
	granted time.Time      // when all were held
	exit    childExit      // of the last child
	started bool           // the command has been started
	stopped error          // a signalError that arrived during the release

	recordEnv map[string]string // the variables that describe a recorded run
	succeeded bool              // a success has been recorded, or may have been
	failure   failureLimit      // limits the end of a recorded run that has not succeeded
}

func newJob(o runOptions) *job {
	return &job{runOptions: o, clock: clock.System(), signals: supervise.CatchSignals(), expiring: make(chan *locker.Lock, 1)}
}

func (j *job) run(ctx context.Context, t target) error {
	logger := slog.New(warningHandler{})
	stop := j.handleSignals(func(err error) { os.Exit(exitCode(err)) }) // there is nothing to release yet
	l, wait, err := t.connectWithin(ctx, logger, j.wait)
	stop()
	if err != nil {
		return err
	}
	defer l.Close()
	if l.Capabilities().EarlyFree&locker.EarlyFreeEviction != 0 { // a lock can be granted twice
		printWithheld()
	}
	if caps := l.Capabilities(); j.shared && !caps.Shared {
		return usagef("--shared: the %s backend has no shared locks", caps.Backend)
	}
	if j.record {
		if err := j.checkRecords(ctx, l); err != nil {
			return err
		}
	}
	if !j.noWait && j.wait == 0 && j.ticket == nil && j.permits == 1 {
		stop := j.handleSignals(func(err error) { os.Exit(exitCode(err)) })
		err := checkNested(ctx, l, j.keys(), j.shared)
		if stop(); err != nil {
			return err
		}
	}
	client, err := locker.New(l, j.clientOptions(logger, wait)...)
	if err != nil {
		return usageError{err}
	}
	result := j.hold(ctx, client)
	return cmp.Or(j.close(ctx, client), result)
}

func (j *job) clientOptions(logger *slog.Logger, wait time.Duration) []locker.Option {
	options := []locker.Option{
		locker.WithTTL(j.ttl),
		locker.WithHeartbeat(min(j.ttl/3, (j.ttl-j.grace)/2)), // leaves time to retry before the grace period
		locker.WithWarning(j.grace, j.noteExpiring),
		locker.WithHolder(j.label()),
		locker.WithPermits(j.permits),
		locker.WithLogger(logger),
	}
	if j.shared {
		options = append(options, locker.WithShared())
	}
	if j.noWait {
		options = append(options, locker.WithNoWait())
	}
	if wait > 0 {
		options = append(options, locker.WithWait(wait))
	}
	if j.minHold > 0 {
		options = append(options, locker.WithMinHold(j.minHold))
	}
	if j.maxHold > 0 {
		options = append(options, locker.WithMaxHold(j.maxHold))
	}
	return options
}

// noteExpiring does not block, because the child may have exited.
func (j *job) noteExpiring(lock *locker.Lock) {
	select {
	case j.expiring <- lock:
	default:
	}
}

// hold acquires the locks, runs the child and releases them.
func (j *job) hold(ctx context.Context, client *locker.Client) error {
	ctx, interrupt := context.WithCancelCause(ctx)
	defer interrupt(nil)
	stopSignals, stopNotice := j.handleSignals(interrupt), j.explainWait(client.Locker())
	endWait := func() {
		stopNotice()
		stopSignals()
	}
	compensated := false
	endRelease := func() {}
	work := func(held context.Context, locks map[string]*locker.Lock) error {
		if endWait(); ctx.Err() != nil {
			return ctx.Err()
		}
		j.granted = time.Now()
		for _, key := range j.keys() {
			j.locks = append(j.locks, locks[key])
		}
		if j.record {
			j.runRecorded(held, client)
		} else {
			j.runProgram()
		}
		// Compensate before the release, so that nobody else starts first if renewals recover.
		if lock := j.exit.expiring.lock; lock != nil && j.valid() {
			j.compensate(lock.Key(), lock.Token(), "expiring", j.exit.expiring.cause)
			j.failure.deadline = time.Time{} // the script's time does not count
			compensated = true
		}
		endRelease = j.limitRelease(client.Locker())
		return nil
	}
	do := func(options ...locker.DoOption) error {
		if j.ticket != nil {
			return j.underTicket(ctx, client, work)
		}
		return client.DoAll(ctx, j.keys(), work, options...)
	}
	err := do()
	if j.locks == nil && j.gaveUp(err) {
		if longer := j.waitBeforeSkip(ctx, client); longer > 0 {
			j.noWait, j.wait = false, longer
			err = do(locker.WithWait(longer))
		}
	}
	endWait()
	endRelease()
	lost, isLost := errors.AsType[*locker.LostError](err)
	if isLost && lost.Reason == locker.ReasonTaken {
		defer j.freeRevoked(ctx, client)
	}
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case j.locks == nil:
		return j.notAcquired(err)
	case j.succeeded: // the next run may skip the period, so a later loss must not undo the work
		return j.exit.status
	case j.exit.err != nil:
		return cannotRun(j.exit.program, j.exit.err, "")
	case compensated:
		return exitError(exitLost)
	case isLost:
		j.compensate(lost.Key, lost.Token, lost.Reason.String(), j.expiryCause(lost.Key))
		return exitError(exitLost)
	}
	return j.exit.status
}

// recheckExpiring prepares for a child. A lock may have entered its grace period before, such as
// during the wait for another, which matters only if it has not been renewed since.
func (j *job) recheckExpiring() {
	select {
	case <-j.expiring:
	default:
	}
	for _, lock := range j.locks {
		if time.Until(lock.Deadline()) <= j.grace {
			j.noteExpiring(lock)
		}
	}
}

// valid reports whether every lock is still held.
func (j *job) valid() bool {
	return !slices.ContainsFunc(j.locks, func(l *locker.Lock) bool { return l.Err() != nil })
}

// explainWait says what a long wait is for.
func (j *job) explainWait(l locker.Locker) (stop func()) {
	return afterLongWait(func(ctx context.Context) {
		if what := j.awaited(ctx, l); ctx.Err() == nil {
			printMessage("waiting for %s", what)
		}
	})
}

func (j *job) awaited(ctx context.Context, l locker.Locker) string {
	switch {
	case len(j.extraKeys) > 0:
		return fmt.Sprintf("the keys %q", j.keys())
	case j.permits > 1:
		return fmt.Sprintf("one of the %d permits of %q", j.permits, j.key)
	}
	ctx, cancel := context.WithTimeout(ctx, longWait)
	defer cancel()
	switch h, err := inspect(ctx, l, j.key); {
	case isOutage(err):
		return "the server, which is unavailable"
	case err == nil && h.held():
		return fmt.Sprintf("%q, which is held by %s", j.key, h.holders())
	}
	return strconv.Quote(j.key)
}

// notAcquired reports a conflict. It returns any other error, such as an outage during the wait.
func (j *job) notAcquired(err error) error {
	if e, ok := errors.AsType[*locker.Error](err); ok && e.Op == "do" { // DoAll refused its arguments
		return usageError{e.Err}
	}
	if j.ticket != nil && errors.Is(err, locker.ErrLost) {
		printMessage("%s; %s was not started", ticketEnded(*j.ticket), j.program())
		return exitError(exitLost)
	}
	if !j.gaveUp(err) {
		return err
	}
	held, _ := errors.AsType[*locker.HeldError](err)
	held = cmp.Or(held, &locker.HeldError{Key: j.key})
	if j.heldCode != exitOK {
		printMessage("%s; %s was not started", j.conflict(held), j.program())
	}
	return exitError(j.heldCode)
}

// gaveUp reports whether err means that the lock was held for as long as the run would wait.
func (j *job) gaveUp(err error) bool {
	waitEnded := j.noWait || errors.Is(err, errStepRuns) || j.wait > 0 && errors.Is(err, context.DeadlineExceeded)
	return waitEnded && errors.Is(err, locker.ErrHeld)
}

func (j *job) conflict(held *locker.HeldError) string {
	if j.permits > 1 {
		return fmt.Sprintf("all %d permits are taken", j.permits)
	}
	return describeHolder(held)
}

func describeHolder(held *locker.HeldError) string {
	text := fmt.Sprintf("%q is held by %s", held.Key, cmp.Or(display(held.Holder), "another client"))
	if held.Remaining > 0 {
		text += fmt.Sprintf(" (expires in %s unless renewed)", shortDuration(held.Remaining))
	}
	return text
}

// compensate reports a loss and runs --on-lost, unless the command has not been started.
func (j *job) compensate(key string, token uint64, reason, cause string) {
	why := reason
	if cause != "" {
		why += ": " + cause
	}
	printMessage("the lock %q (token %d) was lost: %s", key, token, why)
	if j.onLost == "" || !j.started {
		return
	}
	undo := exec.Command("sh", "-c", j.onLost) //nolint:noctx // nothing may cut it short
	undo.Stdin, undo.Stdout, undo.Stderr = os.Stdin, os.Stdout, os.Stderr
	undo.Env = append(j.environment(), "LOCKER_REASON="+reason, "LOCKER_LOST_KEY="+key)
	defer j.handleSignals(func(err error) { j.exit.interrupt = err })() // Ctrl-Z must still stop locker
	if err := undo.Run(); err != nil {
		printMessage("--on-lost: %v", err)
	}
}

// environment returns the child's environment. It removes the variables of an enclosing run,
// because many programs use the first of two values. A run without a record keeps those of an
// enclosing record, so that its command can save that job's checkpoints.
func (j *job) environment() []string {
	var tokens []string
	held := os.Getenv(heldVariable)
	for _, lock := range j.locks {
		tokens = append(tokens, strconv.FormatUint(lock.Token(), 10))
		held += grantEntry(lock.Key(), lock.Token(), j.label())
	}
	own := map[string]string{
		"LOCKER_KEY":    j.locks[0].Key(),
		"LOCKER_SLOT":   strconv.Itoa(j.locks[0].Slot()),
		"LOCKER_TOKEN":  tokens[0],
		"LOCKER_TOKENS": strings.Join(tokens, " "),
		"LOCKER_TTL":    j.ttl.String(),
		heldVariable:    held,
	}
	maps.Copy(own, j.recordEnv)
	env := slices.DeleteFunc(os.Environ(), func(v string) bool {
		name, _, _ := strings.Cut(v, "=")
		_, replaced := own[name]
		used := name == ticketVariable && j.ticket != nil // a nested run would find its own step holding it
		return replaced || used || name == "LOCKER_REASON" || name == "LOCKER_LOST_KEY"
	})
	for name, value := range own {
		env = append(env, name+"="+value)
	}
	return env
}
