//go:build !locker_portable

package supervise

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// dieWithParent makes the kernel kill the leader if this process dies.
func dieWithParent(a *syscall.SysProcAttr) { a.Pdeathsig = syscall.SIGKILL }

// adoptOrphans sets whether orphaned descendants become children of this process instead of init.
func adoptOrphans(on bool) (ok bool) {
	var value uintptr
	if on {
		value = 1
	}
	return unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, value, 0, 0, 0) == nil
}

func hasChildren() bool {
	err := unix.Waitid(unix.P_ALL, 0, new(unix.Siginfo), unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil)
	return !errors.Is(err, unix.ECHILD)
}

// canListProcesses is false if /proc is missing, or has the numbers of another PID namespace.
var canListProcesses = sync.OnceValue(func() bool {
	self, _ := os.Readlink("/proc/self")
	return self == strconv.Itoa(os.Getpid())
})

func listProcesses() (all []process) {
	if !canListProcesses() {
		return nil
	}
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			if p, ok := readProcess(pid); ok {
				all = append(all, p)
			}
		}
	}
	return all
}

func listGroup(group int) []process {
	return slices.DeleteFunc(listProcesses(), func(p process) bool { return p.group != group })
}

// readProcess parses /proc/PID/stat, which starts with "PID (NAME)". See proc_pid_stat(5).
func readProcess(pid int) (p process, ok bool) {
	const state, parent, group, started, ignored = 0, 1, 2, 19, 30 // fields after the name
	text, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	from, to := bytes.IndexByte(text, '('), bytes.LastIndexByte(text, ')')
	fields := strings.Fields(string(text[to+1:]))
	if err != nil || from < 0 || to < from || len(fields) <= ignored {
		return p, false
	}
	p.pid, p.name, p.state = pid, string(text[from+1:to]), fields[state][0]
	p.parent, _ = strconv.Atoi(fields[parent])
	p.group, _ = strconv.Atoi(fields[group])
	p.started, _ = strconv.ParseUint(fields[started], 10, 64)
	p.ignored, _ = strconv.ParseUint(fields[ignored], 10, 64)
	return p, true
}

// program returns the name under which p was started. For a script, that is its interpreter's.
func (p process) program() string {
	args, _ := os.ReadFile("/proc/" + strconv.Itoa(p.pid) + "/cmdline")
	first, _, _ := strings.Cut(string(args), "\x00")
	return filepath.Base(first)
}
