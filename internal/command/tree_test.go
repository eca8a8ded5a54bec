//go:build linux

package command

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/locker/locker/internal/test/servertest"
)

// escapes are the ways in which a job's step can leave its process group. Each runs the script $0.
var escapes = map[string]string{
	"timeout":    `timeout 60 sh "$0"; :`,
	"session":    `setsid -w sh "$0"; :`,
	"daemon":     `(env -i setsid sh "$0" </dev/null >/dev/null 2>&1 &); sleep 60`,
	"nested run": `"$1" run --key inner --grace 200ms -- timeout 60 sh "$0"; :`,
}

// step is a script that runs for a minute and records its process ID.
type step struct {
	*testing.T
	path, pid string
}

// startStep starts a job that runs a step with the given trap for SIGTERM and SIGHUP, and waits
// for the step.
func startStep(t *testing.T, locks, job, trap string, flags ...string) (*started, step) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "step")
	script := "trap '" + trap + "' TERM HUP; echo $$ >\"$0.pid\"; for i in $(seq 600); do sleep 0.1; done\n"
	if err := os.WriteFile(path, []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}
	args := append(append([]string{"run", "--key", "job"}, flags...), "--", "sh", "-c", job, path, program)
	s := prepare(t, locks, args...)
	s.Stdout, s.Stderr = nil, nil // with pipes, the test would wait for the step
	s.begin()
	return s, step{t, path, exists(t, path+".pid")}
}

func (s step) runs() bool {
	stat, err := os.ReadFile("/proc/" + s.pid + "/stat")
	return err == nil && !strings.Contains(string(stat), ") Z ")
}

func (s step) kill() {
	if pid, err := strconv.Atoi(s.pid); err == nil && s.runs() {
		signalTo(s.T, pid, syscall.SIGKILL)
	}
}

// However a job is ended, a step outside its group gets SIGTERM and is gone before locker exits.
func TestStepOutsideTheGroup(t *testing.T) {
	needsLinuxSupervisor(t)
	t.Parallel()
	const cleanUp = `trap "" TERM HUP; sleep 0.1; echo >"$0.done"; exit`
	for how, end := range map[string]struct {
		do   func(t *testing.T, locks string, s *started)
		code int
	}{
		"SIGTERM": {func(t *testing.T, _ string, s *started) { signalTo(t, s.Process.Pid, syscall.SIGTERM) }, exitSignal + 15},
		"SIGHUP":  {func(t *testing.T, _ string, s *started) { signalTo(t, s.Process.Pid, syscall.SIGHUP) }, exitSignal + 1},
		"revoked": {func(t *testing.T, locks string, _ *started) { run(t, locks, "break", "--force", "--yes", "job") }, exitLost},
	} {
		for escape, job := range escapes {
			t.Run(how+"/"+escape, func(t *testing.T) {
				t.Parallel()
				locks := lockFolder(t)
				s, step := startStep(t, locks, job, cleanUp, "--ttl", "1m")
				defer step.kill()
				end.do(t, locks, s)
				s.ends(end.code, "")
				if _, err := os.Stat(step.path + ".done"); err != nil || step.runs() {
					t.Errorf("the step still runs (%t), or has not cleaned up (%v)", step.runs(), err)
				}
			})
		}
	}
}

// Steps leave the group one after another, so some do it between the scan and the group's signal.
// locker would wait for a step that it has missed.
func TestStepLeavesTheGroupDuringSIGTERM(t *testing.T) {
	needsLinuxSupervisor(t)
	t.Parallel()
	const job = `for i in $(seq 100 3 280); do (sleep 0.$i; exec setsid sleep 60) & done; sleep 0.15; kill $PPID; wait`
	run(t, lockFolder(t), "run", "--key", "job", "--", "sh", "-c", job).ends(exitSignal+15, "")
}

// A step that ignores SIGTERM is killed, and the next run starts only after that.
func TestStubbornStep(t *testing.T) {
	needsLinuxSupervisor(t)
	t.Parallel()
	locks := lockFolder(t)
	s, step := startStep(t, locks, escapes["daemon"], "", "--grace", "500ms")
	defer step.kill()
	signalTo(t, s.Process.Pid, syscall.SIGTERM)
	run(t, locks, "run", "--key", "job", "--", "test", "!", "-e", "/proc/"+step.pid).ends(0, "")
	s.ends(exitSignal+15, "")
}

// A process that never got the signal has no reason to exit, so locker must not wait for it.
func TestStepStartedAfterTheSignal(t *testing.T) {
	t.Parallel()
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGHUP} {
		file := filepath.Join(t.TempDir(), "pid")
		job := `trap 'sleep 600 & exit 1' TERM HUP; echo $$ >"$0"; while :; do sleep 0.02; done`
		s := start(t, lockFolder(t), "run", "--key", "k", "--grace", "200ms", "--", "sh", "-c", job, file)
		exists(t, file)
		signalTo(t, s.Process.Pid, signal)
		s.ends(1, "")
	}
}

// A process that has exited is not waited for, although its stubborn parent never reaps it.
func TestUnreapedStep(t *testing.T) {
	t.Parallel()
	job := `(sh "$0" & trap "" TERM; echo $$ >"$0.parent"; exec sleep 60); :`
	s, step := startStep(t, lockFolder(t), job, "exit", "--grace", "100ms")
	exists(t, step.path+".parent")
	s.stop()
}

func TestStubbornStepLosesTheLock(t *testing.T) {
	needsLinuxSupervisor(t)
	servertest.Long(t)
	t.Parallel()
	for how, flags := range map[string][]string{
		"max hold": {"--max-hold", "3s", "--grace", "200ms"}, "partition": {"--ttl", "3s"},
	} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			locks := lockFolder(t)
			s, step := startStep(t, locks, escapes["timeout"], "", flags...)
			defer step.kill()
			if how == "partition" {
				freeze(t, locks)
			}
			if s.ends(exitLost, ""); step.runs() {
				t.Error("the step still runs")
			}
		})
	}
}

// The watchdog kills every step of its own job, and none of another.
func TestStepAfterLockerIsKilled(t *testing.T) {
	needsLinuxSupervisor(t)
	t.Parallel()
	for escape, job := range escapes {
		t.Run(escape, func(t *testing.T) {
			t.Parallel()
			other, otherStep := startStep(t, lockFolder(t), job, "exit")
			defer other.stop()
			s, step := startStep(t, lockFolder(t), job, "")
			defer step.kill()
			guarded(t, s.Process.Pid)
			for pid := parentOf(t, step.pid); escape == "nested run" && pid != s.Process.Pid; pid = parentOf(t, strconv.Itoa(pid)) {
				if exe, _ := os.Readlink("/proc/" + strconv.Itoa(pid) + "/exe"); exe == program {
					guarded(t, pid)
				}
			}
			signalTo(t, s.Process.Pid, syscall.SIGKILL)
			if dead(t, step.pid); !otherStep.runs() {
				t.Error("the step of another job was killed")
			}
		})
	}
}

// su resets the limit that marks the job's processes, and starts a new session.
func TestStepUnderSuAfterLockerIsKilled(t *testing.T) {
	needsLinuxSupervisor(t)
	t.Parallel()
	const likeSu = `prlimit --locks=unlimited: setsid -w sh "$0"; :`
	s, step := startStep(t, lockFolder(t), likeSu, "")
	defer step.kill()
	guarded(t, s.Process.Pid)
	signalTo(t, s.Process.Pid, syscall.SIGKILL)
	dead(t, step.pid)
}

func parentOf(t *testing.T, pid string) int {
	t.Helper()
	stat, _ := os.ReadFile("/proc/" + pid + "/stat")
	_, rest, ok := strings.Cut(string(stat), ") ")
	if !ok {
		t.Fatalf("process %s is gone", pid)
	}
	parent, _ := strconv.Atoi(strings.Fields(rest)[1])
	return parent
}

func TestDaemonContinuesAfterNormalExit(t *testing.T) {
	t.Parallel()
	const afterHangUp = `trap 'setsid sh "$0" & sleep 0.1; exit 0' HUP; kill -HUP $PPID; while :; do sleep 0.02; done`
	for _, job := range []string{`setsid sh "$0" &`, `setsid sh "$0" & sleep 0.1; exit 3`, afterHangUp} {
		s, step := startStep(t, lockFolder(t), job, "exit")
		s.code()
		time.Sleep(200 * time.Millisecond) // for a watchdog that wrongly fires
		if !step.runs() {
			t.Errorf("%s: the step was stopped", job)
		}
		step.kill()
	}
}

// A process that was locker's child before the job started is not part of the job.
func TestEarlierChildIsSpared(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "pid")
	s := shell(t, lockFolder(t), `setsid sleep 60 >/dev/null 2>&1 & echo $! >`+file+`; exec locker run --key k --max-hold 100ms sleep 60`)
	earlier := step{T: t, pid: exists(t, file)}
	defer earlier.kill()
	if s.ends(exitLost, ""); !earlier.runs() {
		t.Error("the earlier child was stopped")
	}
}

// Nor is an orphan of such a process, although locker adopts it.
func TestEarlierChildsOrphanIsSpared(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := shell(t, lockFolder(t), `cd `+dir+`; mkfifo ready begun
		setsid sh -c 'echo >ready; read x <begun; pid=$(sleep 60 >&2 & echo $!); echo $pid >orphan; echo $$ >child; exec sleep 60' >/dev/null 2>&1 &
		read x <ready; exec locker run --key k -c 'echo >begun; exec sleep 60'`)
	orphan, child := step{T: t, pid: exists(t, dir+"/orphan")}, step{T: t, pid: exists(t, dir+"/child")}
	defer orphan.kill()
	defer child.kill()
	if s.stop(); !orphan.runs() {
		t.Error("the orphan was stopped")
	}
}

// Many programs take a second SIGTERM as a request to skip their clean-up.
func TestNestedRunGetsOneSignal(t *testing.T) {
	t.Parallel()
	job := `exec "$1" run --key inner -- sh "$0"`
	s, step := startStep(t, lockFolder(t), job, `echo TERM >>"$0.signals"`)
	defer step.kill()
	inner := parentOf(t, step.pid)
	guarded(t, inner)
	signalTo(t, inner, syscall.SIGSTOP) // separates the outer run's signals from the inner run's
	stopped(t, strconv.Itoa(inner), true)
	// The inner run drops the outer job's mark while it starts its watchdog, and can be stopped then.
	if err := unix.Prlimit(inner, unix.RLIMIT_LOCKS, &unix.Rlimit{}, nil); err != nil {
		t.Fatal(err)
	}
	signalTo(t, s.Process.Pid, syscall.SIGTERM)
	time.Sleep(300 * time.Millisecond)
	if _, err := os.Stat(step.path + ".signals"); err == nil {
		t.Error("the outer run signaled the inner run's job")
	}
	signalTo(t, inner, syscall.SIGCONT)
	exists(t, step.path+".signals")
}

// A suspended locker renews nothing, so no step may run meanwhile.
func TestStepIsSuspended(t *testing.T) {
	needsLinuxSupervisor(t)
	t.Parallel()
	file := filepath.Join(t.TempDir(), "pid")
	s := prepare(t, lockFolder(t), "run", "--key", "k", "--ttl", "30s", "--", "sh", "-c",
		`setsid sh -c 'echo $$ >"$0"; exec sleep 60' "$0" & wait`, file)
	s.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // as a shell starts it
	s.begin()
	pid := exists(t, file)
	signalTo(t, s.Process.Pid, syscall.SIGTSTP)
	stopped(t, strconv.Itoa(s.Process.Pid), true)
	stopped(t, pid, true)
	signalTo(t, s.Process.Pid, syscall.SIGCONT)
	stopped(t, pid, false)
	s.stop()
}
