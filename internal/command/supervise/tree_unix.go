//go:build unix

package supervise

import (
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// tree finds and signals the processes of a job.
//
// On Linux this process adopts the job's orphans, so every process of the job is a descendant of
// this one for as long as it lives. A scan of /proc can miss a process that is forked meanwhile,
// but not its topmost ancestor: that is a child of this process, and stays until it is reaped here.
// An empty scan therefore proves that the job is gone.
type tree struct {
	leader     int  // also the ID of its process group
	leaderless bool // the job outlasts its leader
	adopts     bool
	mark       mark
	strangers  []processID // descendants from before the job, as after "tee log & exec locker"
	frozen     []processID // stopped by freeze
	step       process     // one that the leader has left in its group; see hasSteps
	watchdog   *watchdog

	known atomic.Pointer[[]process] // the members at the latest scan; see killKnown
}

func newTree() *tree {
	t := &tree{adopts: adoptOrphans(true), mark: newMark()}
	if hasChildren() {
		for _, p := range t.members() {
			t.strangers = append(t.strangers, p.processID)
		}
	}
	return t
}

func (t *tree) start(path string, args []string, attributes *syscall.ProcAttr) (err error) {
	dieWithParent(attributes.Sys)
	defer t.mark.apply()()
	if t.mark != 0 {
		attributes.Env = append(slices.Clip(attributes.Env), fmt.Sprintf("%s%d=1", markVariable, t.mark))
	}
	// os.StartProcess would first fork an extra process to probe for pidfd support.
	t.leader, _, err = syscall.StartProcess(path, args, attributes)
	if err != nil {
		return err
	}
	var known []process
	if leader, ok := readProcess(t.leader); ok && canListProcesses() {
		known = append(known, leader)
	}
	t.known.Store(&known)
	return nil
}

func (t *tree) startWatchdog() { t.watchdog = newWatchdog(t.leader, t.mark) }

func (t *tree) close() {
	t.watchdog.stop()
	adoptOrphans(false)
}

// members returns the job's processes, parents first, including zombies that are yet to be reaped.
// It returns nothing on a system whose processes cannot be listed.
func (t *tree) members() (found []process) {
	self, all := os.Getpid(), listProcesses()
	otherGroups := map[int]bool{unix.Getpgrp(): true}
	for _, p := range all {
		if slices.Contains(t.strangers, p.processID) {
			otherGroups[p.group] = true
		}
	}
	children := make(map[int][]process)
	for _, p := range all {
		switch {
		case slices.Contains(t.strangers, p.processID), t.watchdog.is(p.pid):
		case p.parent == self && otherGroups[p.group] && t.leader != 0: // a stranger's orphan
		case p.parent == self, !t.adopts && p.group == t.leader && p.state != stateZombie:
			found = append(found, p)
		default:
			children[p.parent] = append(children[p.parent], p)
		}
	}
	for i := 0; i < len(found); i++ {
		parent := found[i]
		for _, p := range children[parent.pid] {
			p.nested = parent.nested || t.mark.startsOtherJob(parent.pid, p.pid)
			found = append(found, p)
		}
		delete(children, parent.pid)
	}
	t.known.Store(&found)
	return found
}

// killKnown kills the members that the latest scan has found, and the leader's group if one of them is
// still in it. It needs no scan, and is the only method that another goroutine may call.
func (t *tree) killKnown() {
	if !canListProcesses() {
		_ = unix.Kill(-t.leader, unix.SIGKILL)
	}
	for _, p := range *t.known.Load() {
		now, ok := readProcess(p.pid)
		if !ok || now.processID != p.processID { // its number may have been reused
			continue
		}
		if now.group == t.leader {
			_ = unix.Kill(-t.leader, unix.SIGKILL)
		}
		_ = unix.Kill(p.pid, unix.SIGKILL)
	}
}

// signalGroup signals the leader's group. Unlike a signal to each member, that also reaches a
// process that is being forked.
func (t *tree) signalGroup(s syscall.Signal) {
	inGroup := func(p process) bool { return p.group == t.leader }
	// The ID of an empty group can be reused during a long wait for the rest of the job.
	if t.leaderless && canListProcesses() && !slices.ContainsFunc(t.members(), inGroup) {
		return
	}
	_ = unix.Kill(-t.leader, s)
}

// signal signals the given members, or the leader's group if the members are unknown.
func (t *tree) signal(members []process, s syscall.Signal) {
	if !canListProcesses() {
		t.signalGroup(s)
	}
	for _, p := range members {
		_ = unix.Kill(p.pid, s)
	}
}

// sweep sends SIGKILL or SIGSTOP to the whole job. It scans until it finds no new process, and
// returns those that it signaled and that were not already stopped.
func (t *tree) sweep(s syscall.Signal) (signaled []processID) {
	t.signalGroup(s)
	seen := make(map[processID]bool)
	for more := true; more; {
		more = false
		for _, p := range t.members() {
			if !seen[p.processID] && unix.Kill(p.pid, s) == nil {
				seen[p.processID], more = true, true
				if p.state != stateStopped {
					signaled = append(signaled, p.processID)
				}
			}
		}
	}
	return signaled
}

// freeze stops the whole job.
func (t *tree) freeze() { t.frozen = append(t.frozen, t.sweep(unix.SIGSTOP)...) }

// resume continues the leader's group and what freeze has stopped. It leaves alone what was
// stopped before, such as a suspended job of an interactive shell.
func (t *tree) resume() {
	if len(t.frozen) > 0 {
		// Children first, so that a shell does not take them for suspended.
		for _, p := range slices.Backward(t.members()) {
			if slices.Contains(t.frozen, p.processID) {
				_ = unix.Kill(p.pid, unix.SIGCONT)
			}
		}
		t.frozen = nil
	}
	t.signalGroup(unix.SIGCONT)
}
