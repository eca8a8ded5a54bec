//go:build unix && (!linux || locker_portable)

package supervise

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// These systems offer no portable way to adopt processes, and only ps to list them, so a job is its process group.
// The build tag locker_portable selects this file on Linux, for testing.

func dieWithParent(*syscall.SysProcAttr) {}
func adoptOrphans(bool) bool             { return false }
func hasChildren() bool                  { return false }
func canListProcesses() bool             { return false }
func listProcesses() []process           { return nil }
func readProcess(int) (process, bool)    { return process{}, false }

func (p process) program() string { return p.name }

type mark uint64

func newMark() mark                       { return 0 }
func (mark) apply() (restore func())      { return func() {} }
func (mark) startsOtherJob(_, _ int) bool { return false }

// psTimeout limits how long ps can delay a signal other than SIGKILL.
const psTimeout = 3 * time.Second

// listGroup returns the processes of a group, or nothing if ps fails.
func listGroup(group int) (found []process) {
	ctx, cancel := context.WithTimeout(context.Background(), psTimeout)
	defer cancel()
	ps := exec.CommandContext(ctx, "/bin/ps", "-A", "-ww", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "state=", "-o", "args=")
	ps.Env = []string{}
	ps.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // out of reach of signals to locker's group
	out, _ := ps.Output()                               // also fails if watchLeader reaps it first
	if ctx.Err() != nil {
		return nil
	}
	for line := range strings.Lines(string(out)) {
		var p process
		var state, program string
		if _, err := fmt.Sscan(line, &p.pid, &p.parent, &p.group, &state, &program); err == nil && p.group == group {
			p.state, p.name = state[0], filepath.Base(program)
			found = append(found, p)
		}
	}
	return found
}
