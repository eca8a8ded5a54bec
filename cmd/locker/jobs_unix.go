//go:build unix

package main

import (
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The user's shell controls locker as a job, but the child has its own process group and usually the
// terminal. Ctrl-Z therefore reaches only the child, and locker must stop itself to return control
// to the shell. A stopped locker cannot renew the lock, so it first stops the child's whole group.

// suspend handles a child that was stopped by the given signal.
func (c *child) suspend(why syscall.Signal) {
	needsTTY := why == unix.SIGTTIN || why == unix.SIGTTOU
	paused := c.paused.Swap(false) || why == unix.SIGTSTP
	switch {
	case needsTTY && c.tty.ours():
		// In a pipeline, the child gets the terminal only when it needs it.
	case !needsTTY && !paused && !c.tty.isLent():
		return // whoever sent SIGSTOP will resume it
	case orphaned():
		// No shell would resume locker.
		if needsTTY && !c.tty.isLent() {
			c.hangUp()
		}
	case !c.freeze():
		printMessage("cannot suspend the command: part of it runs as another user and would outlive the lock")
	default:
		c.watchdogMu.Lock()
		defer c.watchdogMu.Unlock()
		if needsTTY = c.tty.take() || needsTTY; needsTTY {
			stopSelf(0)
		} else {
			stopSelf(unix.Getpid()) // the rest of the job got its own SIGTSTP
		}
		// The shell has resumed locker, in the foreground or the background.
	}
	if c.job.valid() {
		if needsTTY && (c.tty.ours() || c.tty.isLent()) { // one of the child's own jobs may have it
			c.tty.give(c.pid)
		}
		c.signal(unix.SIGCONT)
	}
}

// hangUp ends a child that can never get the terminal. It sends SIGHUP, as the kernel does to an
// orphaned process group, and SIGKILL the second time.
func (c *child) hangUp() {
	if c.hungUp {
		c.signal(unix.SIGKILL)
		return
	}
	c.hungUp = true
	printMessage("the command needs the terminal, but no shell can bring it to the foreground; add </dev/null")
	c.signal(unix.SIGHUP)
}

// freeze stops the group, including members that ignore Ctrl-Z, and reports whether it succeeded.
func (c *child) freeze() bool {
	c.signal(unix.SIGSTOP)
	pause := time.NewTicker(time.Millisecond)
	defer pause.Stop()
	for range 100 { // they may be about to stop
		if !slices.ContainsFunc(foreignMembers(c.pid), func(p process) bool { return p.state != stateStopped }) {
			return true
		}
		<-pause.C
	}
	return false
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
	for parent := unix.Getppid(); err == nil && parent > 0; parent = processOf(parent).parent {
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
