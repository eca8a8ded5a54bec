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
// Neither reaches the program's own children, or a setuid program such as sudo, and a child goes on while this
// process is frozen. So put a shell script under "locker run" instead. If cmd's output is a pipe, set its
// WaitDelay, or such a grandchild keeps RunChild from returning.
func RunChild(cmd *exec.Cmd) error {
	runtime.LockOSThread() // the signal is sent when the thread that started the child ends
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = cmp.Or(cmd.SysProcAttr, &syscall.SysProcAttr{})
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	return cmd.Run()
}
