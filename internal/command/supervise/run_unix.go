//go:build unix

package supervise

import (
	"cmp"
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/locker/locker/internal/pace"
)

// Supported reports whether [Run] works on this system. It needs Unix process groups.
const Supported = true

// job is a running Command. Only the goroutine that called Run changes it.
type job struct {
	Command
	tree *tree
	tty  *terminal

	interrupt syscall.Signal     // the last termination signal that was forwarded
	reached   []process          // the job's processes at that time, unless it was SIGTERM
	ending    bool               // the job was asked to exit or was killed, so nothing may be left behind
	exiting   map[processID]bool // the processes that were asked to exit and did not ignore it
	spared    []worker           // those that a forwarded SIGTERM has yet to reach, parents first
	stopped   bool               // Stop has received a value
	killAt    time.Time
	kill      <-chan time.Time // fires at killAt
	killedAt  time.Time        // of the first SIGKILL to the whole job; zero until then

	leftAt   time.Time // when the leader exited of its own accord; zero until then
	cutShort bool      // a termination signal has ended the steps that it left behind

	paused          bool // a SIGTSTP was forwarded
	hungUp          bool // see hangUp
	reportedForeign bool
	reportedStep    bool
}

// Run starts the job and waits for its leader. If the leader exits of its own accord, Run waits for
// the rest of its group, and other processes continue. Otherwise Run ends them all, and returns only
// when they are gone.
// If the calling process dies, a watchdog kills the job.
func Run(cmd Command) (Exit, error) {
	runtime.LockOSThread() // the parent-death signal fires when the thread that forked ends
	defer runtime.UnlockOSThread()
	j := &job{Command: cmd, tty: openTerminal(), tree: newTree(), exiting: make(map[processID]bool)}
	defer j.tree.close()
	if err := j.start(); err != nil {
		j.tty.take()
		return Exit{}, err
	}
	status, err := j.supervise()
	exit := Exit{Interrupt: j.interrupt}
	if j.endedByCtrlC(status) {
		exit.Interrupt = unix.SIGINT
	}
	switch {
	case status.Signaled():
		exit.Signal = status.Signal()
	case j.cutShort && status.ExitStatus() == 0:
		exit.Signal = j.interrupt
	default:
		exit.Code = status.ExitStatus()
	}
	exit.HadTerminal = j.tty.take()
	return exit, err
}

// endedByCtrlC judges by the leader's status, because the terminal sends SIGINT to the job alone.
// By convention, a program that traps that signal exits with 130.
func (j *job) endedByCtrlC(status unix.WaitStatus) bool {
	if status.Signaled() {
		return status.Signal() == unix.SIGINT
	}
	return j.tty.isLent() && status.ExitStatus() == 128+int(unix.SIGINT)
}

func (j *job) start() error {
	attributes := &syscall.SysProcAttr{Setpgid: true}
	if j.tty.ours() && term.IsTerminal(0) && term.IsTerminal(1) && term.IsTerminal(2) {
		attributes.Foreground, attributes.Ctty = true, int(j.tty.file.Fd())
		j.tty.lent = true
	}
	defer catchSIGTTOU()()
	return j.tree.start(j.Path, j.Args, &syscall.ProcAttr{Env: j.Env, Files: []uintptr{0, 1, 2}, Sys: attributes})
}

// maxPoll is the longest interval at which a job that is ending, or has no leader, is checked for processes.
const maxPoll = 100 * time.Millisecond

// supervise handles events until the job is over, and returns the leader's status.
func (j *job) supervise() (unix.WaitStatus, error) {
	changes := make(chan change)
	go watchLeader(j.tree.leader, changes)
	stops, endRelay := j.relayStop()
	defer endRelay()
	var (
		last          change
		poll          <-chan time.Time // set once the leader has exited, or a worker is spared
		pause         = time.Millisecond
		startWatchdog = time.NewTimer(watchdogDelay).C
	)
	for {
		select {
		case <-startWatchdog:
			j.tree.startWatchdog()
		case s := <-j.Signals.queue:
			j.forward(s.(syscall.Signal))
			if len(j.spared) > 0 {
				poll = time.NewTimer(0).C
			}
		case left := <-stops:
			j.stop(left)
		case <-j.kill:
			j.killAll()
		case last = <-changes:
			if last.isStop() {
				j.suspend(last.status.StopSignal())
				continue
			}
			if j.leaderExited(last.status); !j.ending {
				j.tree.resume() // nobody else would resume what was stopped with the leader
				j.tty.take()    // background steps ignore Ctrl-C, so locker must get it
				j.leftAt = time.Now()
			}
			j.tree.leaderless = true
			pause, poll = time.Millisecond, time.NewTimer(0).C
		case <-poll:
			if !j.tree.leaderless {
				j.terminateOrphans()
			} else if j.isOver() {
				return last.status, last.err
			}
			pause = min(2*pause, maxPoll)
			poll = time.NewTimer(pause).C
		}
	}
}

// relayStop passes on the values of Stop until end is called. When the time that one allows is up, it
// kills the known processes itself, because a scan can hold supervise up for seconds on a busy host.
func (j *job) relayStop() (_ <-chan time.Duration, end func()) {
	stops := make(chan time.Duration)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	relay := func(left time.Duration) {
		running.Go(func() {
			if pace.Sleep(ctx, left) {
				j.tree.killKnown()
			}
		})
		running.Go(func() {
			select {
			case stops <- left:
			case <-ctx.Done():
			}
		})
	}
	running.Go(func() {
		for {
			select {
			case left := <-j.Stop:
				relay(left)
			case <-ctx.Done():
				return
			}
		}
	})
	return stops, func() {
		cancel()
		running.Wait()
	}
}

// change is a stop or the exit of the leader.
type change struct {
	status unix.WaitStatus
	err    error
}

// isStop does not use WaitStatus.Stopped, which is false after SIGSTOP on macOS and BSD.
func (c change) isStop() bool { return c.err == nil && !c.status.Exited() && !c.status.Signaled() }

// watchLeader sends the leader's changes until it has exited. It also reaps adopted orphans.
func watchLeader(leader int, changes chan<- change) {
	for {
		var c change
		var pid int
		pid, c.err = unix.Wait4(-1, &c.status, unix.WUNTRACED, nil)
		if errors.Is(c.err, unix.EINTR) || c.err == nil && pid != leader {
			continue
		}
		if changes <- c; !c.isStop() {
			return
		}
	}
}

func (j *job) forward(s syscall.Signal) {
	switch {
	case s == unix.SIGPIPE: // the job gets its own
	case s == unix.SIGTSTP && j.awaitsSteps(): // no leader is left that would stop
		j.suspend(s)
	case s == unix.SIGTSTP:
		j.paused = true
		j.tree.signalGroup(s)
	case isTermination(s) && j.awaitsSteps(): // they ignore SIGINT, and often SIGHUP
		j.cutShort = true
		j.forwardSIGTERM()
	case s == unix.SIGTERM:
		j.forwardSIGTERM()
	default:
		if isTermination(s) {
			j.reached = j.tree.members()
		}
		j.tree.signalGroup(s)
	}
	if isTermination(s) {
		j.interrupt = s
		j.reportForeign()
	}
}

// stop ends the job within the given time, even if it is suspended.
func (j *job) stop(left time.Duration) {
	first := !j.stopped
	j.stopped = true
	if left <= 0 {
		j.killAll()
		return
	}
	j.killWithin(left)
	if first {
		j.terminate(0)
		j.tree.signal(j.tree.members(), unix.SIGCONT)
		j.reportForeign()
	}
}

func (j *job) killWithin(left time.Duration) {
	if at := time.Now().Add(left); j.kill == nil || at.Before(j.killAt) {
		j.killAt, j.kill = at, time.NewTimer(left).C
	}
}

func (j *job) killAll() {
	j.ending = true
	j.tree.sweep(unix.SIGKILL)
	if j.killedAt.IsZero() {
		j.killedAt = time.Now()
	}
	j.reportForeign()
}

// terminate sends SIGTERM, and records the processes that are now expected to exit. If the leader's
// group has already had another signal, terminate spares the members that act on that one. Those that
// started after it are not expected to exit.
func (j *job) terminate(had syscall.Signal) {
	j.ending = true
	j.spared = nil
	members := j.tree.members() // before the signal, because a handler may go on to ignore it
	if had == 0 {
		j.tree.signalGroup(unix.SIGTERM) // first, or a script would see its step end and start the next
	}
	for _, p := range members {
		inGroup := p.group == j.tree.leader
		switch {
		case inGroup && had != 0 && !p.ignores(had):
			if j.startedAfterInterrupt(p) {
				continue
			}
		case p.ignores(unix.SIGTERM), p.nested: // a nested supervisor forwards the signal itself
			continue
		case !inGroup || had != 0, p.leftGroup():
			_ = unix.Kill(p.pid, unix.SIGTERM)
		}
		j.exiting[p.processID] = true
	}
}

func (j *job) startedAfterInterrupt(p process) bool {
	return j.interrupt != 0 && !slices.ContainsFunc(j.reached, func(q process) bool { return q.processID == p.processID })
}

// leaderExited ends the rest of the job, unless the leader has exited of its own accord.
func (j *job) leaderExited(status unix.WaitStatus) {
	had := j.interrupt
	if status.Exited() && status.ExitStatus() == 0 {
		had = 0 // it has outlived the signal, as under nohup
	}
	// The terminal sends these signals to the whole group.
	if j.endedByCtrlC(status) {
		had = cmp.Or(had, unix.SIGINT)
	} else if status.Signaled() && slices.Contains([]syscall.Signal{unix.SIGHUP, unix.SIGQUIT}, status.Signal()) {
		had = cmp.Or(had, status.Signal())
	}
	switch {
	case j.ending:
	case had != 0, status.Signaled():
		j.terminate(had)
	case !j.Valid():
		j.killAll()
	}
}

// isOver reports whether Run may return, after the leader has exited.
func (j *job) isOver() bool {
	reapChildren()
	if j.ending {
		return j.windDown()
	}
	if j.tree.hasSteps() {
		j.reportStep()
		return false
	}
	if !j.Valid() {
		j.killAll()
	}
	return !j.ending
}

// windDown reports whether an ending job is gone. A shell dies at once, but its workers may need
// time to clean up. What remains after them has ignored the signal or started later, and is killed.
func (j *job) windDown() (gone bool) {
	members := j.tree.members()
	j.terminateOrphans() // after the scan, or Grace could start for a worker that is about to be asked
	if !canListProcesses() {
		return j.windDownGroup()
	}
	switch {
	case slices.ContainsFunc(members, func(p process) bool { return j.exiting[p.processID] && p.state != stateZombie }):
		j.tree.signal(members, unix.SIGCONT) // a stopped process cannot exit
	case j.stopped || !j.Valid() || j.kill != nil && !time.Now().Before(j.killAt):
		j.killAll()
	case len(members) > 0:
		j.killWithin(j.Grace)
	default:
		j.tree.resume()
	}
	return len(members) == 0
}

func reapChildren() {
	for {
		if pid, err := unix.Wait4(-1, nil, unix.WNOHANG, nil); pid <= 0 && !errors.Is(err, unix.EINTR) {
			return
		}
	}
}

// reportForeign reports, once, the processes that cannot be signaled.
func (j *job) reportForeign() {
	if j.reportedForeign {
		return
	}
	for _, p := range j.tree.members() {
		if p.isForeign() {
			j.reportedForeign = true
			j.Report(ForeignError{PID: p.pid, Name: p.name})
		}
	}
}
