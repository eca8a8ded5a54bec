//go:build unix

package supervise

import (
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The user's shell controls locker, but the job has its own process group and usually the terminal.
// Ctrl-Z therefore reaches only the job, and locker must stop itself to return control to the
// shell. A stopped locker supervises nothing, so it first stops the whole job.

// suspend handles a leader that was stopped by the given signal.
func (j *job) suspend(why syscall.Signal) {
	needsTTY := why == unix.SIGTTIN || why == unix.SIGTTOU
	paused := j.paused || why == unix.SIGTSTP
	j.paused = false
	switch {
	case needsTTY && j.tty.ours():
		// In a pipeline, the job gets the terminal only when it needs it.
	case !needsTTY && !paused && !j.tty.isLent():
		return // whoever sent SIGSTOP will resume it
	case orphaned():
		// No shell would resume locker.
		if needsTTY && !j.tty.isLent() {
			j.hangUp()
		}
	case !j.freeze():
		j.Report(ErrCannotSuspend)
	default:
		if needsTTY = j.tty.take() || needsTTY; needsTTY {
			stopSelf(0)
		} else {
			stopSelf(unix.Getpid()) // the rest of the pipeline got its own SIGTSTP
		}
		// The shell has resumed locker, in the foreground or the background.
	}
	if j.Valid() {
		if needsTTY && (j.tty.ours() || j.tty.isLent()) { // one of the leader's own jobs may have it
			j.tty.give(j.tree.leader)
		}
		j.tree.resume()
	}
}

// hangUp ends a job that can never get the terminal. It sends SIGHUP, as the kernel does to an
// orphaned process group, and SIGKILL the second time.
func (j *job) hangUp() {
	if j.hungUp {
		j.killAll()
		return
	}
	j.hungUp = true
	j.Report(ErrNoTerminal)
	j.tree.signalGroup(unix.SIGHUP)
}

// freeze stops the job, including processes that ignore Ctrl-Z, and reports whether it succeeded.
func (j *job) freeze() bool {
	j.tree.freeze()
	running := func(p process) bool { return p.state != stateStopped && p.isForeign() }
	for deadline := time.Now().Add(maxPoll); slices.ContainsFunc(j.tree.members(), running); {
		if time.Now().After(deadline) {
			return false
		}
		<-time.NewTimer(time.Millisecond).C // they may be about to stop
	}
	return true
}

// stopSelf stops locker, or its process group if pid is 0. It returns after SIGCONT.
func stopSelf(pid int) {
	continued := make(chan os.Signal, 1)
	signal.Notify(continued, unix.SIGCONT)
	defer signal.Stop(continued)
	_ = unix.Kill(pid, unix.SIGSTOP)
	<-continued // Kill can return before the process stops
}

// orphaned reports whether locker's process group has no parent in the session to resume it.
func orphaned() bool {
	group := unix.Getpgrp()
	session, err := unix.Getsid(0)
	for parent := unix.Getppid(); err == nil && parent > 0; parent = parentOf(parent) {
		id, err := unix.Getsid(parent)
		if err != nil || id != session {
			return true
		}
		if id, err := unix.Getpgid(parent); err != nil || id != group {
			return false
		}
	}
	return true
}

// parentOf returns 0 if the parent is unknown.
func parentOf(pid int) int {
	p, _ := readProcess(pid)
	return p.parent
}
