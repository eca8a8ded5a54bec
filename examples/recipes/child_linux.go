package recipes

import (
	"os/exec"
	"runtime"
	"syscall"
)

// RunChild runs a program that must not outlive the lock. Create cmd with [exec.CommandContext] and the work's
// context, which kills the program if the lock is lost. RunChild also has the kernel kill it if this process dies.
//
// Neither reaches the program's own children, or a setuid program such as sudo, and a child goes on while this
// process is frozen. So put a shell script under "locker run" instead.
func RunChild(cmd *exec.Cmd) error {
	runtime.LockOSThread() // the signal is sent when the thread that started the child ends
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd.Run()
}
