//go:build unix

package supervise

import (
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// forwarded lists the signals that are caught. All but SIGPIPE are passed to the job.
var forwarded = []os.Signal{
	unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2,
	unix.SIGALRM, unix.SIGWINCH, unix.SIGPIPE, unix.SIGTSTP,
}

// endsWait reports whether s ends locker while there is no job. For SIGTSTP it stops locker.
func endsWait(s os.Signal) bool {
	switch s {
	case unix.SIGWINCH, unix.SIGPIPE:
		return false
	case unix.SIGTSTP:
		if !orphaned() {
			stopSelf(unix.Getpid())
		}
		return false
	}
	return true
}

func isTermination(s syscall.Signal) bool {
	return s == unix.SIGHUP || s == unix.SIGINT || s == unix.SIGTERM
}

// Die kills locker with the signal. Bash aborts a script on Ctrl-C only if its child dies of SIGINT,
// and systemd counts death by SIGTERM as success. Die returns for signals that Go ignores or turns
// into a stack dump, and in a container's first process, which cannot kill itself.
func Die(s syscall.Signal, jobHadTerminal bool) {
	if signal.Ignored(s) || unix.Getpid() == 1 {
		return
	}
	dies := isTermination(s)
	if dies {
		signal.Reset(s)
	}
	switch {
	case jobHadTerminal && (s == unix.SIGINT || s == unix.SIGQUIT):
		_ = unix.Kill(0, s) // the terminal would have signaled a calling script too
	case dies:
		_ = unix.Kill(unix.Getpid(), s)
	}
	if dies {
		<-time.NewTimer(time.Second).C // delivery is asynchronous
	}
}
