//go:build unix

package main

import (
	"cmp"
	"context"
	"errors"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/locker/locker"
)

const canSupervise = true

// child is the running command. It leads its own process group.
type child struct {
	job *job
	pid int
	tty *terminal

	watchdogMu sync.Mutex // keeps locker from stopping itself while the watchdog starts
	watchdog   *watchdog

	exitingMu sync.Mutex                // held from a SIGTERM until its recipients are recorded
	exiting   atomic.Pointer[[]process] // the processes that were asked to exit

	paused atomic.Bool // a SIGTSTP was forwarded
	hungUp bool        // see hangUp

	// These belong to watch until it returns.
	exit          childExit
	warnedForeign bool
}

// supervise runs the child until it exits. If a lock was lost, it kills the rest of the group too.
func (j *job) supervise() childExit {
	runtime.LockOSThread() // the parent-death signal fires when the thread that forked ends
	c, err := j.start()
	if err != nil {
		return childExit{err: err}
	}
	stopWatching := background(c.watch)
	status, err := c.wait()
	if err == nil {
		c.waitForGroup(status)
	}
	stopWatching()
	if !j.valid() || c.exit.expiring != nil {
		c.signal(unix.SIGKILL)
	}
	c.signal(unix.SIGCONT) // nobody else would resume what was stopped with the child
	c.watchdog.stop()
	hadTerminal := c.tty.take()
	switch {
	case err != nil:
		return childExit{err: err}
	case status.Signaled():
		c.exit.status = signalError{signal: status.Signal(), childOnly: hadTerminal}
		c.exit.interrupted = c.exit.interrupted || status.Signal() == unix.SIGINT
	case status.ExitStatus() != exitOK:
		c.exit.status = exitError(status.ExitStatus())
	}
	return c.exit
}

func (j *job) start() (*child, error) {
	c := &child{job: j, tty: openTerminal()}
	attributes := &syscall.SysProcAttr{Setpgid: true}
	if c.tty.ours() && isTerminal(os.Stdin) && isTerminal(os.Stdout) && isTerminal(os.Stderr) {
		attributes.Foreground, attributes.Ctty = true, int(c.tty.file.Fd())
		c.tty.lent = true
	}
	dieWithParent(attributes)
	var err error
	// os.StartProcess would first fork an extra process to probe for pidfd support.
	c.pid, _, err = syscall.StartProcess(j.path, j.argv, &syscall.ProcAttr{
		Env: j.environment(), Files: []uintptr{0, 1, 2}, Sys: attributes,
	})
	if err != nil {
		c.tty.take()
		return nil, err
	}
	return c, nil
}

// resumeCheck is how long a child can run with an expired lock after the machine was suspended.
const resumeCheck = 100 * time.Millisecond

// watch forwards signals, and stops the child when a lock is lost or about to expire.
func (c *child) watch(ctx context.Context) {
	lost := make(chan *locker.Lock, len(c.job.locks))
	for _, lock := range c.job.locks {
		defer context.AfterFunc(lock.Context(), func() { lost <- lock })()
	}
	var killAt time.Time
	var kill <-chan time.Time
	stopWithin := func(grace time.Duration) { // a later call can only shorten the grace period
		at := time.Now().Add(grace)
		if kill == nil {
			c.terminate()
		}
		if kill == nil || at.Before(killAt) {
			killAt, kill = at, time.NewTimer(time.Until(at)).C
		}
	}
	startWatchdog, checkClock := time.NewTimer(watchdogDelay).C, time.Tick(resumeCheck)
	for {
		select {
		case <-checkClock:
			c.job.valid() // reads the clock, because timers do not advance during a suspend
		case <-startWatchdog:
			c.watchdogMu.Lock()
			c.watchdog = newWatchdog(c.pid)
			c.watchdogMu.Unlock()
		case s := <-c.job.signals:
			c.forward(s.(syscall.Signal))
		case lock := <-c.job.expiring:
			c.exit.expiring = cmp.Or(c.exit.expiring, lock)
			stopWithin(c.job.grace + c.job.grace/10) // the lock expires first, unless renewals recover
		case lock := <-lost:
			switch loss, _ := errors.AsType[*locker.LostError](lock.Err()); {
			case loss == nil || loss.Reason == locker.ReasonExpired:
				c.signal(unix.SIGKILL)
				c.warnForeign()
			case loss.Reason == locker.ReasonMaxHold: // the lock stays exclusive until its deadline
				stopWithin(min(c.job.grace, time.Until(lock.Deadline())))
			default:
				stopWithin(c.job.grace)
			}
		case <-kill:
			c.signal(unix.SIGKILL)
		case <-ctx.Done():
			return
		}
	}
}

// signal signals the process group. If the child has exited, it did so too recently for its ID to
// have been reused.
func (c *child) signal(s syscall.Signal) { _ = unix.Kill(-c.pid, s) }

func (c *child) forward(s syscall.Signal) {
	switch s {
	case unix.SIGPIPE: // the child gets its own
	case unix.SIGTSTP:
		c.paused.Store(true)
		c.signal(s)
	case unix.SIGTERM:
		c.askToExit(s)
	default:
		c.signal(s)
	}
	if isTermination(s) {
		c.exit.interrupted = true
		c.warnForeign()
	}
}

// terminate asks the group to exit, even if it is stopped.
func (c *child) terminate() {
	c.askToExit(unix.SIGTERM, unix.SIGCONT)
	c.warnForeign()
}

// askToExit sends the signals and records the group's members for waitForGroup.
func (c *child) askToExit(signals ...syscall.Signal) {
	c.exitingMu.Lock()
	defer c.exitingMu.Unlock()
	for _, s := range signals {
		c.signal(s)
	}
	c.exiting.Store(new(groupMembers(c.pid)))
}

// warnForeign reports, once, the processes that locker has no permission to signal.
func (c *child) warnForeign() {
	if c.warnedForeign {
		return
	}
	for _, p := range foreignMembers(c.pid) {
		c.warnedForeign = true
		warn("process %d (%s) runs as another user and cannot be stopped, even if the lock is lost; "+
			"run locker as that user, as in: sudo locker run", p.pid, p.name)
	}
}

// wait waits for the child to exit and handles its stops. It also reaps orphans, which locker
// inherits as a container's first process.
func (c *child) wait() (status unix.WaitStatus, err error) {
	for {
		pid, err := unix.Wait4(-1, &status, unix.WUNTRACED, nil)
		switch {
		case errors.Is(err, unix.EINTR), err == nil && pid != c.pid:
		case err != nil:
			return status, err
		case status.Exited(), status.Signaled(): // on macOS and BSD, Stopped is false after SIGSTOP
			return status, nil
		default:
			c.suspend(status.StopSignal())
		}
	}
}

// waitForGroup waits for the processes that were asked to exit along with the child. A shell dies
// at once, but its workers still need the lock while they clean up. It does not wait for processes
// that ignore the signal, or for those left behind by a child that exited of its own accord.
func (c *child) waitForGroup(status unix.WaitStatus) {
	sent := unix.SIGTERM
	c.exitingMu.Lock() // the child may exit before askToExit has returned
	asked := c.exiting.Load() != nil
	c.exitingMu.Unlock()
	switch {
	case asked:
	case !status.Signaled():
		return
	case slices.Contains([]syscall.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGQUIT}, status.Signal()):
		sent = status.Signal()
		c.askToExit() // the whole group already has the signal
	default: // the child alone crashed or was killed
		c.askToExit(sent)
	}
	pending := func(p process) bool {
		same := func(other process) bool { return other.pid == p.pid }
		return p.state != stateZombie && slices.ContainsFunc(*c.exiting.Load(), same) && !ignores(p.pid, sent)
	}
	for pause := 2 * time.Millisecond; ; pause = min(2*pause, 100*time.Millisecond) {
		c.signal(unix.SIGCONT) // a stopped process cannot exit
		if !slices.ContainsFunc(groupMembers(c.pid), pending) {
			return
		}
		<-time.NewTimer(pause).C
	}
}
