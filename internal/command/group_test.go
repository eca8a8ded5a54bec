//go:build linux

package command

import (
	"os/exec"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

// These tests stop a script while one of its steps runs. The shell dies at once, and the step is left in
// its process group. Every supervisor must wait for that step.

const (
	scriptWithStep = `sh "$0"; echo the next step`
	slowCleanUp    = `trap "" TERM HUP; sleep 1; echo >"$0.done"; exit`
)

func TestStepCleansUpUnderTheLock(t *testing.T) {
	t.Parallel()
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGHUP} {
		t.Run(signal.String(), func(t *testing.T) {
			t.Parallel()
			locks := lockFolder(t)
			s, step := startStep(t, locks, scriptWithStep, slowCleanUp, "--ttl", "1m")
			defer step.kill()
			signalTo(t, s.Process.Pid, signal)
			run(t, locks, "run", "--key", "job", "--", "cat", step.path+".done").ends(0, "")
			s.ends(exitSignal+int(signal), "")
		})
	}
}

func TestStepGetsGraceAfterALoss(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	s, step := startStep(t, locks, scriptWithStep, slowCleanUp, "--ttl", "1m")
	defer step.kill()
	run(t, locks, "break", "--force", "--yes", "job").ends(0, "revoked")
	s.ends(exitLost, "")
	run(t, locks, "run", "--key", "k", "--", "cat", step.path+".done").ends(0, "")
}

func TestStubbornStepIsKilledAfterGrace(t *testing.T) {
	t.Parallel()
	const grace = 500 * time.Millisecond
	s, step := startStep(t, lockFolder(t), scriptWithStep, "", "--grace", grace.String())
	defer step.kill()
	began := time.Now()
	s.stop()
	if took := time.Since(began); step.runs() || took < grace {
		t.Errorf("locker exited after %v, and the step still runs: %t", took, step.runs())
	}
}

// The test adds a child of its own to the job's group, and reaps it only after locker has exited.
func TestZombieDoesNotKeepTheLock(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	s, leader := startStep(t, locks, `exec sh "$0"`, "-", "--grace", "100ms")
	group, err := strconv.Atoi(leader.pid)
	servertest.Must(t, err)
	zombie := exec.CommandContext(t.Context(), "true")
	zombie.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: group}
	servertest.Must(t, zombie.Start())
	dead(t, strconv.Itoa(zombie.Process.Pid))

	s.stop()
	run(t, locks, "run", "--key", "job", "--no-wait", "--", "true").ends(0, "")
	servertest.Must(t, zombie.Wait())
}
