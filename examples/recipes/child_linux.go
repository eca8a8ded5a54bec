package recipes

import (
	"cmp"
	"os/exec"
	"runtime"
	"syscall"
)

// RunChild runs a program that must not outlive the lock. Create cmd with [exec.CommandContext] and the work's
// context, which kills the program if the lock is lost. RunChild also has the kernel kill it if this process dies.
//
// Neither reaches the program's own children, or a setuid program such as sudo. So start the program directly, and
// not through a shell. If it has children and its output is a pipe, set cmd.WaitDelay, or they keep RunChild from
// returning. The program goes on while this process is frozen, so fence what it writes.
func RunChild(cmd *exec.Cmd) error {
	runtime.LockOSThread() // the signal is sent when the thread that started the child ends
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = cmp.Or(cmd.SysProcAttr, &syscall.SysProcAttr{})
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	return cmd.Run()
}
