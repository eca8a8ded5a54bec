//go:build unix

package supervise

import (
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// A daemon that gets SIGTERM stops its own workers, often after their current task. A shell does not
// pass the signal on. So a forwarded SIGTERM goes to the leader, to orphans, and to the children of a
// shell that gets it. Any other process is spared until its parent has exited.

// worker is a process of the job, with its parent when SIGTERM was forwarded.
type worker struct {
	process
	owner process // zero for the leader and for orphans
}

var shells = []string{"sh", "ash", "bash", "busybox", "csh", "dash", "fish", "ksh", "ksh93", "mksh", "tcsh", "yash", "zsh"}

// isShell allows for the dash before the name of a login shell.
func (p process) isShell() bool { return slices.Contains(shells, strings.TrimPrefix(p.program(), "-")) }

func (j *job) forwardSIGTERM() {
	j.ending = true
	j.spared = j.tree.workers()
	due := j.takeDue()
	// Only a signal to the group reaches a step that has started since the scan.
	toGroup := !slices.ContainsFunc(j.spared, func(w worker) bool { return w.group == j.tree.leader })
	if toGroup {
		j.tree.signalGroup(unix.SIGTERM)
	}
	for _, p := range due {
		if !toGroup || p.group != j.tree.leader || p.leftGroup() {
			_ = unix.Kill(p.pid, unix.SIGTERM)
		}
	}
}

// terminateOrphans sends SIGTERM to the spared workers whose parents have exited.
func (j *job) terminateOrphans() {
	for _, p := range j.takeDue() {
		_ = unix.Kill(p.pid, unix.SIGTERM)
	}
}

// takeDue removes from j.spared the processes that must get SIGTERM now, and expects them to exit. It
// returns parents first, or a script would see its step end and start the next.
func (j *job) takeDue() (due []process) {
	var spared []worker
	dueShells := make(map[int]bool)
	for _, w := range j.spared {
		p, runs := w.current()
		if !runs {
			continue
		}
		if _, owned := w.owner.current(); owned && !dueShells[w.owner.pid] {
			spared = append(spared, w)
			continue
		}
		due = append(due, p)
		dueShells[p.pid] = p.isShell()
		if !p.ignores(unix.SIGTERM) {
			j.exiting[p.processID] = true
		}
	}
	j.spared = spared
	return due
}

// workers returns the job's processes, parents first.
func (t *tree) workers() (found []worker) {
	all := t.members()
	if !canListProcesses() {
		all = listGroup(t.leader)
	}
	listed := make(map[int]bool)
	children := make(map[int][]process)
	for _, p := range all {
		listed[p.pid] = true
		children[p.parent] = append(children[p.parent], p)
	}
	for _, p := range all {
		if !listed[p.parent] {
			found = append(found, worker{process: p})
		}
	}
	for i := 0; i < len(found); i++ {
		for _, p := range children[found[i].pid] {
			found = append(found, worker{process: p, owner: found[i].process})
		}
	}
	return found
}
