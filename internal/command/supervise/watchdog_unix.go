//go:build unix

package supervise

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"
)

// watchdog is a shell that kills the job if locker dies, which it detects as the end of a pipe. The
// parent-death signal would reach only the leader. The shell has its own session, in which the
// kernel discards a SIGTSTP that arrived during the fork. A stop before exec would block locker.
type watchdog struct {
	shell *exec.Cmd
	alive io.WriteCloser
}

// watchdogDelay spares short commands the cost of starting a shell.
const watchdogDelay = 20 * time.Millisecond

// markVariable, followed by the mark, names a variable in the job's environment. It identifies the
// processes under su and runuser, which reset limits. Each of several nested jobs has its own.
const markVariable = "LOCKER_JOB_"

// watchdogScript kills the process group $0, and then the processes with the mark $1 until it finds
// no new one. Environments come second, because reading that of a stuck process can block.
const watchdogScript = `trap "" HUP INT QUIT TERM TSTP TTIN TTOU USR1 USR2 ALRM PIPE
read -r word
kill -s KILL -- "-$0"
[ "$1" != 0 ] && cd /proc || exit
sweep() {
	for file in $(grep -ls "$1" [0-9]*/"$2"); do
		pid=${file%/*}
		case "$seen " in *" $pid "*) continue ;; esac
		seen="$seen $pid"
		kill -s KILL "$pid" && more=1
	done
}
seen= more=1
while [ "$more" ]; do
	more=
	sweep "^Max file locks  *$1 " limits
	sweep "` + markVariable + `$1=" environ
done`

// newWatchdog returns nil if the shell cannot be started.
func newWatchdog(group int, m mark) *watchdog {
	r, w, err := os.Pipe()
	if err != nil {
		return nil
	}
	defer r.Close()
	shell := exec.Command("/bin/sh", "-c", watchdogScript, strconv.Itoa(group), fmt.Sprint(m)) //nolint:noctx // it must outlive locker
	shell.Env = []string{"PATH=/usr/bin:/bin:" + os.Getenv("PATH")}
	shell.Stdin = r
	shell.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	defer mark(0).apply()() // the watchdog of an enclosing job must not kill this one before its work is done
	if err := shell.Start(); err != nil {
		_ = w.Close()
		return nil
	}
	return &watchdog{shell, w}
}

func (d *watchdog) is(pid int) bool { return d != nil && d.shell.Process.Pid == pid }

func (d *watchdog) stop() {
	if d == nil {
		return
	}
	_ = d.shell.Process.Kill()
	_ = d.alive.Close()
	_ = d.shell.Wait() // reports the kill
}
