//go:build linux

package command

import (
	"os"
	"syscall"
	"testing"
	"time"
)

// daemon stands for a program with a worker, which runs the script $0. It survives SIGTERM, and exits
// on SIGUSR1. It is a shell under another name.
const daemon = `ln -s /bin/sh "$0.daemon"; echo 'trap "echo >$1.asked" TERM; trap exit USR1
	echo $$ >"$1.daemon.pid"; sh "$1" & while :; do sleep 0.02; done' >"$0.main"; `

// daemonJobs are the places that a daemon can have in a job.
var daemonJobs = map[string]string{
	"first process":       daemon + `exec "$0.daemon" "$0.main" "$0"`,
	"step":                daemon + `"$0.daemon" "$0.main" "$0"; :`,
	"orphan":              daemon + `("$0.daemon" "$0.main" "$0" &); sleep 60`,
	"step of a live trap": daemon + `trap : TERM; "$0.daemon" "$0.main" "$0" | (trap "" TERM; cat)`,
}

const noteSignal = `echo >"$0.done"; exit`

// A daemon decides when its workers stop. They get SIGTERM only if it leaves them behind.
func TestDaemonStopsItsOwnWorkers(t *testing.T) {
	t.Parallel()
	for name, job := range daemonJobs {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			locks := lockFolder(t)
			s, worker := startStep(t, locks, job, noteSignal, "--ttl", "2m", "--grace", "30s")
			defer worker.kill()
			signalTo(t, s.Process.Pid, syscall.SIGTERM)
			exists(t, worker.path+".asked")
			time.Sleep(500 * time.Millisecond) // for a signal that is wrongly sent
			if _, err := os.Stat(worker.path + ".done"); err == nil {
				t.Fatal("the worker got SIGTERM while its daemon ran")
			}
			run(t, locks, "run", "--key", "job", "--no-wait", "--", "true").ends(exitHeld, "")

			run(t, locks, "run", "--key", "other", "-c", "kill -USR1 "+exists(t, worker.path+".daemon.pid")).ends(0, "")
			exists(t, worker.path+".done")
			s.code()
		})
	}
}

func TestLostLockSignalsSparedWorkers(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	s, worker := startStep(t, locks, daemonJobs["first process"], noteSignal, "--grace", "2s")
	defer worker.kill()
	signalTo(t, s.Process.Pid, syscall.SIGTERM)
	exists(t, worker.path+".asked")
	run(t, locks, "break", "--yes", "job").ends(0, "")
	exists(t, worker.path+".done")
	s.ends(exitLost, "")
}

// A wrapper such as xargs dies without passing the signal on.
func TestStepOfAWrapperCleansUp(t *testing.T) {
	t.Parallel()
	s, step := startStep(t, lockFolder(t), `echo "$0" | xargs sh; :`, slowCleanUp, "--ttl", "1m")
	defer step.kill()
	s.stop()
	if _, err := os.Stat(step.path + ".done"); err != nil {
		t.Errorf("the step has not cleaned up: %v", err)
	}
}
