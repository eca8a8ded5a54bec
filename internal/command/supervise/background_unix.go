//go:build unix

package supervise

import (
	"os"
	"slices"
	"time"
)

// A leader that exits of its own accord can leave steps behind, as after "step &" without "wait". They
// are part of the job for as long as they are in its process group. A daemon leaves that group.

// quietWait is how long steps are waited for before that is reported.
const quietWait = time.Second

// awaitsSteps reports whether the job has outlasted its leader, and has not been asked to end.
func (j *job) awaitsSteps() bool { return j.tree.leaderless && !j.ending }

// reportStep reports, once, a step that is waited for.
func (j *job) reportStep() {
	if j.reportedStep || time.Since(j.leftAt) < quietWait {
		return
	}
	if j.tree.findStep() { // the known step may have changed its name
		j.reportedStep = true
		j.Report(StepError{Group: j.tree.leader, PID: j.tree.step.pid, Name: j.tree.step.name})
	}
}

// hasSteps reports whether anything in the leader's group still runs. The wait can be long, so it
// lists the group only when the known step has gone.
func (t *tree) hasSteps() bool {
	if t.groupIsEmpty() {
		return false
	}
	if step, ok := t.step.current(); ok && step.group == t.leader {
		return true
	}
	return t.findStep()
}

// findStep sets t.step, and returns false if the group has only zombies, which may never be reaped.
// One that is a child of this process counts as a step, because the scan may have missed its child.
func (t *tree) findStep() bool {
	group := listGroup(t.leader)
	if len(group) == 0 {
		t.step = process{}
		return !t.groupIsEmpty() // its processes are hidden
	}
	t.known.Store(&group)
	i := slices.IndexFunc(group, func(p process) bool { return p.state != stateZombie || p.parent == os.Getpid() })
	if i < 0 {
		return false
	}
	t.step = group[i]
	return true
}
