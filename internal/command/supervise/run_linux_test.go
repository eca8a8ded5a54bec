//go:build !locker_portable

package supervise

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

// Valid blocks the supervisor here, as a scan does on a busy host.
func TestKillDoesNotWaitForAScan(t *testing.T) {
	const script = `setsid sh -c 'trap "" TERM; echo $$ >"$0"; exec sleep 100' "$0" &
		until [ -s "$0" ]; do sleep 0.01; done; kill -KILL $$`
	pidFile := filepath.Join(t.TempDir(), "pid")
	stop, scanning, scanned := make(chan time.Duration, 2), make(chan struct{}), make(chan struct{})
	var supervisor sync.WaitGroup
	defer supervisor.Wait()
	defer close(scanned)
	supervisor.Go(func() {
		_, err := Run(Command{
			Path: "/bin/sh", Args: []string{"sh", "-c", script, pidFile}, Env: os.Environ(),
			Stop: stop, Grace: time.Minute, Report: func(err error) { t.Error(err) },
			Valid: sync.OnceValue(func() bool {
				close(scanning)
				<-scanned
				return false
			}),
		})
		if err != nil {
			t.Error(err)
		}
	})
	<-scanning
	pid := readPID(t, pidFile)

	stop <- time.Hour
	stop <- 0
	servertest.Eventually(t, "the step is dead", func() bool {
		p, ok := readProcess(pid)
		return !ok || p.state == stateZombie
	})
}

func TestKillSparesAReusedNumber(t *testing.T) {
	stranger := exec.CommandContext(t.Context(), "sleep", "100")
	stranger.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	servertest.Must(t, stranger.Start())
	former, _ := readProcess(stranger.Process.Pid)
	former.started--
	job := tree{leader: former.pid}
	job.known.Store(&[]process{former})

	job.killKnown()
	servertest.Must(t, stranger.Process.Signal(syscall.SIGTERM))
	if err := stranger.Wait(); err == nil || !strings.Contains(err.Error(), "terminated") {
		t.Errorf("the stranger ended with %v, want SIGTERM", err)
	}
}

// Unlike the portable supervisor, this one adopts the steps, so it must also reap them.
func TestGroupIsAwaitedWithoutProc(t *testing.T) {
	defer func(original func() bool) { canListProcesses = original }(canListProcesses)
	canListProcesses = func() bool { return false }
	const step = `trap 'sleep 0.3; echo >"$0"; exit' TERM; kill $PPID; for i in $(seq 100); do sleep 0.1; done`
	const grace = time.Minute
	cleanedUp := filepath.Join(t.TempDir(), "cleaned-up")
	began := time.Now()
	_, err := Run(Command{
		Path: "/bin/sh", Args: []string{"sh", "-c", `sh -c "$0" "$1" 2>/dev/null; :`, step, cleanedUp}, Env: os.Environ(),
		Grace: grace, Valid: func() bool { return true }, Report: func(err error) { t.Error(err) },
	})
	servertest.Must(t, err)
	if _, err := os.Stat(cleanedUp); err != nil {
		t.Errorf("Run returned before the step had cleaned up: %v", err)
	}
	if time.Since(began) >= grace {
		t.Error("Run waited for the grace period, although the step had exited")
	}
}
