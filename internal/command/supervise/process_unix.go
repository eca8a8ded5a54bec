//go:build unix

package supervise

import (
	"errors"
	"syscall"

	"golang.org/x/sys/unix"
)

// processID identifies a process even after its number is reused.
type processID struct {
	pid     int
	started uint64 // in clock ticks since boot
}

// process is an entry of the system's process table.
type process struct {
	processID
	parent, group int
	name          string
	state         byte
	ignored       uint64 // a bit for each signal
	nested        bool   // it belongs to the job of another supervisor within this job
}

const (
	stateStopped = 'T'
	stateZombie  = 'Z'
)

func (p process) ignores(s syscall.Signal) bool { return p.ignored&(1<<(s-1)) != 0 }

// current returns p as it is now, or false if it has exited. Where processes cannot be read, p counts
// as unchanged while its number is in its group.
func (p process) current() (_ process, runs bool) {
	if p.pid == 0 { // to Getpgid, that is this process
		return p, false
	}
	if !canListProcesses() {
		group, err := unix.Getpgid(p.pid)
		return p, err == nil && group == p.group && p.state != stateZombie
	}
	now, ok := readProcess(p.pid)
	return now, ok && now.processID == p.processID && now.state != stateZombie
}

// isForeign reports whether p is alive and may not be signaled, like a command under sudo.
func (p process) isForeign() bool {
	return p.state != stateZombie && errors.Is(unix.Kill(p.pid, 0), unix.EPERM)
}

// leftGroup reports whether p has moved to another process group since it was listed, as a daemon
// does when it starts. It may then have missed a signal to its former group.
func (p process) leftGroup() bool {
	group, err := unix.Getpgid(p.pid)
	return err == nil && group != p.group
}
