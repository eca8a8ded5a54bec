// Package supervise runs a job and makes sure that, once it must stop, all of it stops.
//
// The job's first process, the leader, gets its own process group, the caller's standard streams
// and, if the caller is in the foreground, the terminal. On Linux the job also includes every
// descendant of the leader, whatever its group or session, and even if its parent has exited. On
// other Unix systems, and on Linux without /proc, the job is the process group.
//
// The package takes over the calling process's signals and reaps its children, so a process can
// supervise only one job at a time. The package prints nothing.
package supervise

import (
	"errors"
	"fmt"
	"syscall"
	"time"
)

// Command describes a job. Every field is required.
type Command struct {
	Path      string
	Args, Env []string

	// Signals are forwarded to the job. SIGTERM goes to the leader, to orphans and to the children of
	// a shell that gets it, and to any other process once its parent has exited. The other signals go
	// to the leader's group.
	Signals Signals

	// Stop receives the time that the job has left. All of it gets SIGTERM at once, and SIGKILL when
	// the time is up. Zero sends only SIGKILL. A later value can only shorten the time.
	Stop <-chan time.Duration

	// Grace limits the wait for processes that ignored or missed a termination signal, counted from
	// the exit of all that handled it. Then they are killed. If the job is only a process group, it
	// limits the wait for all processes, counted from the exit of the leader.
	Grace time.Duration

	// Valid reports whether the job may still run. If not, a suspended job is not resumed, and what
	// the leader leaves behind is killed, at the latest when the time from Stop or Grace is up.
	Valid func() bool

	// Report receives [ErrCannotSuspend], [ErrNoTerminal], [ForeignError], [ErrForeignGroup] and
	// [StepError] while the job runs.
	Report func(error)
}

// Exit describes how a job's leader ended.
type Exit struct {
	Code        int            // if Signal is 0
	Signal      syscall.Signal // that killed it, or that ended its steps after it had exited with 0
	HadTerminal bool           // so the caller's process group got no signals from the terminal
	Interrupt   syscall.Signal // with which a user or a supervisor asked for the end, or 0
}

var (
	// ErrCannotSuspend reports that Ctrl-Z was ignored, because part of the job would keep running.
	ErrCannotSuspend = errors.New("cannot suspend a process of another user")

	// ErrNoTerminal reports that the job is being ended, because it waits for a terminal that it
	// can never get.
	ErrNoTerminal = errors.New("no shell can bring the job to the foreground")

	// ErrForeignGroup takes the place of a [ForeignError] where processes cannot be listed.
	ErrForeignGroup = errors.New("a process of the command runs as another user")
)

// ForeignError reports a process of the job that the caller has no permission to signal.
type ForeignError struct {
	PID  int
	Name string
}

func (e ForeignError) Error() string {
	return fmt.Sprintf("process %d (%s) runs as another user", e.PID, e.Name)
}

// StepError reports that the leader has exited, and that [Run] waits for the rest of its group.
type StepError struct {
	Group int
	PID   int // of one process in it, or 0 if they cannot be listed
	Name  string
}

func (e StepError) Error() string {
	if e.PID == 0 {
		return fmt.Sprintf("process group %d is still running", e.Group)
	}
	return fmt.Sprintf("process %d (%s) is still running", e.PID, e.Name)
}
