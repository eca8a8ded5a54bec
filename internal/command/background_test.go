//go:build linux

package command

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

// These tests run a script that exits while one of its steps still runs in the background.

// leaveStep starts a script that leaves a step behind and exits with the code. It returns once locker
// has reaped the script.
func leaveStep(t *testing.T, locks, trap string, code int, flags ...string) (*started, step) {
	t.Helper()
	s, step := startStep(t, locks, `echo $$ >"$0.script"; sh "$0" & exit `+strconv.Itoa(code), trap, flags...)
	t.Cleanup(step.kill)
	script := exists(t, step.path+".script")
	eventually(t, "the script is reaped", func() bool {
		_, err := os.Stat("/proc/" + script)
		return err != nil
	})
	time.Sleep(200 * time.Millisecond) // locker may see a signal before the script's exit
	return s, step
}

func TestBackgroundStepKeepsTheLock(t *testing.T) {
	t.Parallel()
	for _, code := range []int{0, 3} {
		locks := lockFolder(t)
		s, step := leaveStep(t, locks, "-", code)
		run(t, locks, "run", "--key", "job", "--no-wait", "--", "true").ends(exitHeld, "")
		step.kill()
		s.ends(code, "")
		run(t, locks, "run", "--key", "job", "--no-wait", "--", "true").ends(0, "")
	}
}

func TestBackgroundStepIsNamedOnce(t *testing.T) {
	t.Parallel()
	s := run(t, lockFolder(t), "run", "--key", "job", "-c", `sleep 3 & echo $!`)
	s.ends(0, "process "+strings.TrimSpace(s.out.String())+" (sleep)")
	if said := s.err.String(); strings.Count(said, "\n") != 1 || !strings.Contains(said, "setsid") {
		t.Errorf("locker said %q, want one line that recommends setsid", said)
	}
	if said := run(t, lockFolder(t), "run", "--key", "job", "-c", `sleep 0.05 &`).output(); said != "" {
		t.Errorf("locker said %q about a short step", said)
	}
}

// The script has exited with 0, but its work is cut short.
func TestBackgroundStepIsInterrupted(t *testing.T) {
	t.Parallel()
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP} {
		for _, record := range []string{"--record=false", "--record"} {
			t.Run(signal.String()+record, func(t *testing.T) {
				t.Parallel()
				locks := lockFolder(t)
				s, step := leaveStep(t, locks, slowCleanUp, 0, "--ttl", "1m", record)
				signalTo(t, s.Process.Pid, signal)
				run(t, locks, "run", "--key", "job", "--", "cat", step.path+".done").ends(0, "")
				s.ends(exitSignal+int(signal), "")
				if record == "--record" {
					run(t, locks, "run", "--key", "job", "--recover", "echo recovered", "--", "true").ends(0, "recovered")
				}
			})
		}
	}
}

func TestBackgroundStepLosesTheLock(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	s, step := leaveStep(t, locks, "", 0, "--grace", "200ms")
	run(t, locks, "break", "--yes", "job").ends(0, "")
	s.ends(exitLost, "")
	dead(t, step.pid)
}

func TestBackgroundStepAfterLockerIsKilled(t *testing.T) {
	t.Parallel()
	s, step := leaveStep(t, lockFolder(t), "", 0)
	guarded(t, s.Process.Pid)
	signalTo(t, s.Process.Pid, syscall.SIGKILL)
	dead(t, step.pid)
}

// Ctrl-Z and Ctrl-C work although the job's first process is gone, also if locker shares its group.
func TestBackgroundStepAtATerminal(t *testing.T) {
	t.Parallel()
	for name, pipe := range map[string]string{"alone": "", "pipeline": " | cat"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			file := t.TempDir() + "/pid"
			x := atTerminal(t, lockFolder(t), "/bin/sh", "-i")
			x.expect("ready> ")
			x.types(`"$LOCKER" run --key job --ttl 1m -c 'sleep 60 & echo $! >` + file + `'` + pipe + "\n")
			step := step{T: t, pid: exists(t, file)}
			defer step.kill()
			x.expect("setsid")
			x.types("\x1a")
			x.expect("ready> ")
			stopped(t, step.pid, true)
			x.types("fg\n")
			stopped(t, step.pid, false)
			x.types("\x03")
			x.expect("ready> ")
			dead(t, step.pid)
			x.types("echo code $?\n")
			x.expect("code 130")
		})
	}
}

// The test adds a child of its own to the job's group, and reaps it only after locker has exited.
func TestZombieIsNoBackgroundStep(t *testing.T) {
	t.Parallel()
	s, leader := startStep(t, lockFolder(t), `exec sh "$0"`, "exit 0")
	group, err := strconv.Atoi(leader.pid)
	servertest.Must(t, err)
	zombie := exec.CommandContext(t.Context(), "true")
	zombie.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: group}
	servertest.Must(t, zombie.Start())
	dead(t, strconv.Itoa(zombie.Process.Pid))

	signalTo(t, group, syscall.SIGTERM)
	s.ends(0, "")
	servertest.Must(t, zombie.Wait())
}
