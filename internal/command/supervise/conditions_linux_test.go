//go:build !locker_portable

package supervise

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/locker/locker/internal/test/servertest"
)

// Each job has a daemon, which has left its session and its parent, and which ignores SIGTERM.
func TestNothingOutlivesAnEndedJob(t *testing.T) {
	servertest.Long(t)
	const startDaemon = `(setsid sh -c 'trap "" TERM; echo $$ >"$0"; exec sleep 100' "$0" >/dev/null 2>&1 &)
		until [ -s "$0" ]; do sleep 0.01; done; `
	for _, c := range []struct {
		name, then string
		grace      time.Duration
		valid      bool
	}{
		{"leader is killed", "kill -KILL $$", time.Millisecond, true},
		{"leader is killed after a loss", "kill -KILL $$", time.Hour, false},
		{"leader exits after a loss", "exit", time.Hour, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			pidFile, began := filepath.Join(t.TempDir(), "pid"), time.Now()
			_, err := Run(Command{
				Path: "/bin/sh", Args: []string{"sh", "-c", startDaemon + c.then, pidFile}, Env: os.Environ(),
				Grace: c.grace, Valid: func() bool { return c.valid }, Report: func(err error) { t.Error(err) },
			})
			servertest.Must(t, err)
			if time.Since(began) >= 100*time.Second {
				t.Error("the daemon was left to finish")
			}
			pid := readPID(t, pidFile)
			if p, ok := readProcess(pid); ok && p.state != stateZombie {
				t.Error("Run has returned, and the daemon still runs")
				servertest.Must(t, unix.Kill(pid, unix.SIGKILL))
			}
		})
	}
}

func readPID(t *testing.T, file string) int {
	t.Helper()
	text, err := os.ReadFile(file)
	servertest.Must(t, err)
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	servertest.Must(t, err)
	return pid
}

func TestKillIsNeverPostponed(t *testing.T) {
	var j job
	for _, left := range []time.Duration{time.Hour, time.Minute, 2 * time.Hour} {
		j.killWithin(left)
	}
	if left := time.Until(j.killAt); left > time.Minute {
		t.Errorf("the job has %v left, want at most a minute", left)
	}
}

// The step counts as a stranger during the first scan, which so misses it like one that is being forked.
func TestSweepRepeats(t *testing.T) {
	startInOwnGroup := func() process {
		cmd := exec.CommandContext(t.Context(), "sleep", "100")
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		servertest.Must(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() }) // reports the kill
		p, _ := readProcess(cmd.Process.Pid)
		return p
	}
	leader, step := startInOwnGroup(), startInOwnGroup()
	job := tree{leader: leader.pid, strangers: []processID{step.processID}}
	scans := 0
	defer func(original func() bool) { canListProcesses = original }(canListProcesses)
	canListProcesses = func() bool { // each scan begins with this call
		if scans++; scans > 1 {
			job.strangers = nil
		}
		return true
	}

	job.freeze()
	if !slices.Contains(job.frozen, step.processID) {
		t.Fatal("the sweep did not stop the process that the first scan has missed")
	}
	servertest.Eventually(t, "the step has stopped", func() bool {
		p, _ := readProcess(step.pid)
		return p.state == stateStopped
	})
}

// The test runs in a session of its own, where suspend does not stop the calling process.
func TestOnlyAValidJobIsResumed(t *testing.T) {
	servertest.Long(t)
	const inOwnSession = "LOCKER_TEST_OWN_SESSION"
	if os.Getenv(inOwnSession) == "" {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), inOwnSession+"=1")
		child.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		if out, err := child.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return
	}
	leader := exec.CommandContext(t.Context(), "sh", "-c", "kill -STOP $$; exec sleep 100")
	leader.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	servertest.Must(t, leader.Start())
	t.Cleanup(func() { _ = leader.Wait() }) // reports the kill
	stopped := func() bool {
		p, _ := readProcess(leader.Process.Pid)
		return p.state == stateStopped
	}
	servertest.Eventually(t, "the job has stopped", stopped)
	j := job{tty: openTerminal(), tree: &tree{leader: leader.Process.Pid}}
	for _, valid := range []bool{false, true} {
		j.Valid = func() bool { return valid }
		j.suspend(unix.SIGTSTP)
		if resumed := !stopped(); resumed != valid {
			t.Errorf("resumed = %t, although valid = %t", resumed, valid)
		}
	}
}
