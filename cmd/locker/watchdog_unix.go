//go:build unix

package main

import (
	"io"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"
)

// watchdog is a shell that kills the child's process group if locker dies, which it detects as the
// end of a pipe. The parent-death signal would reach only the child itself. The shell has its own
// process group, because stopping it between fork and exec would block locker.
type watchdog struct {
	shell *exec.Cmd
	alive io.WriteCloser
}

// watchdogDelay spares short commands the cost of starting a shell.
const watchdogDelay = 20 * time.Millisecond

const watchdogScript = `trap "" HUP INT QUIT TERM TSTP TTIN TTOU USR1 USR2 ALRM PIPE; read -r word; kill -s KILL -- "-$0"`

// newWatchdog returns nil if the shell cannot be started.
func newWatchdog(group int) *watchdog {
	r, w, err := os.Pipe()
	if err != nil {
		return nil
	}
	defer r.Close()
	shell := exec.Command("/bin/sh", "-c", watchdogScript, strconv.Itoa(group)) //nolint:noctx // it must outlive locker
	shell.Stdin = r
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := shell.Start(); err != nil {
		_ = w.Close()
		return nil
	}
	return &watchdog{shell, w}
}

func (d *watchdog) stop() {
	if d == nil {
		return
	}
	_ = d.shell.Process.Kill()
	_ = d.alive.Close()
	_ = d.shell.Wait() // reports the kill
}
