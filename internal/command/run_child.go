package command

import (
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/command/supervise"
	"github.com/locker/locker/internal/lockinfo"
)

// childExit describes how the child ended.
type childExit struct {
	program   string
	status    error        // nil, an exitError or a signalError; in a recorded run, any error
	err       error        // why the child could not be started
	expiring  expiringLock // set if the child was terminated because a lock's renewals failed
	interrupt error        // a signalError if the user or a supervisor asked for the end
}

// expiringLock is a lock that has entered its grace period.
type expiringLock struct {
	lock  *locker.Lock
	cause string // as it was then, because renewals may recover
}

// expiryCause says why the lock on key has expired, if it has.
func (j *job) expiryCause(key string) string {
	for _, lock := range j.locks {
		if lock.Key() == key {
			return lockinfo.ExpiryCause(lock)
		}
	}
	return ""
}

// runProgram runs the user's command.
func (j *job) runProgram() {
	j.exit = j.runChild(j.path, j.argv)
	j.started = j.exit.err == nil
}

// runChild runs a program, and stops it when a lock is lost or about to expire.
func (j *job) runChild(path string, argv []string) (result childExit) {
	j.recheckExpiring()
	stop := make(chan time.Duration)
	stopWatching := background(func(ctx context.Context) { result.expiring = j.watchLocks(ctx, stop) })
	exit, err := supervise.Run(supervise.Command{
		Path: path, Args: argv, Env: j.environment(),
		Signals: j.signals, Stop: stop, Grace: j.grace, Valid: j.valid, Report: reportTrouble,
	})
	stopWatching()
	result.program, result.err = argv[0], err
	if exit.Interrupt != 0 {
		result.interrupt = signalError{signal: exit.Interrupt}
	}
	switch {
	case exit.Signal != 0:
		result.status = signalError{signal: exit.Signal, childOnly: exit.HadTerminal}
	case exit.Code != exitOK:
		result.status = exitError(exit.Code)
	}
	return result
}

// resumeCheck is how long a child can run with an expired lock after the machine was suspended.
const resumeCheck = 100 * time.Millisecond

// watchLocks sends the time that the child has left whenever a lock limits it. It returns the first
// lock for whose failing renewals the child was stopped.
func (j *job) watchLocks(ctx context.Context, stop chan<- time.Duration) (expiring expiringLock) {
	lost := make(chan *locker.Lock, len(j.locks))
	for _, lock := range j.locks {
		defer context.AfterFunc(lock.Context(), func() { lost <- lock })()
	}
	send := func(left time.Duration) bool {
		select {
		case stop <- left:
			return true
		case <-ctx.Done():
			return false
		}
	}
	const never time.Duration = math.MaxInt64
	killAt := never // on the boot clock, because a lock that has ended no longer notices a suspend
	for checkClock := time.Tick(resumeCheck); ; {
		select {
		case <-checkClock:
			j.valid() // reads the clock, because timers do not advance during a suspend
			if j.clock.Now().Boot >= killAt {
				send(0)
				killAt = never
			}
		case lock := <-j.expiring:
			cause := lockinfo.ExpiryCause(lock)
			if send(j.grace + j.grace/10) { // the lock expires first, unless renewals recover
				expiring = cmp.Or(expiring, expiringLock{lock: lock, cause: cause})
			}
		case lock := <-lost:
			left := j.timeAfterLoss(lock)
			killAt = min(killAt, j.clock.Now().Boot+left)
			send(left)
		case <-ctx.Done():
			return expiring
		}
	}
}

// timeAfterLoss never reaches past the deadline. After --max-hold or a safe break, the key stays
// locked only until then.
func (j *job) timeAfterLoss(lock *locker.Lock) time.Duration {
	loss, _ := errors.AsType[*locker.LostError](lock.Err())
	if loss == nil || loss.Reason == locker.ReasonExpired {
		return 0
	}
	return min(j.grace, time.Until(lock.Deadline()))
}

func reportTrouble(err error) {
	switch {
	case errors.Is(err, supervise.ErrCannotSuspend):
		printMessage("cannot suspend the command: part of it runs as another user and would outlive the lock")
	case errors.Is(err, supervise.ErrNoTerminal):
		printMessage("the command needs the terminal, but no shell can bring it to the foreground; add </dev/null")
	case errors.As(err, new(supervise.StepError)):
		printMessage("keeping the lock: the command has exited, but %v; to leave a daemon running, start it with setsid", err)
	default:
		warn("%v and cannot be stopped, even if the lock is lost; run locker as that user, for example with sudo and Defaults env_keep += LOCKER_URL in sudoers", err)
	}
}
