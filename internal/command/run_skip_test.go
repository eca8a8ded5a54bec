//go:build linux

package command

import (
	"syscall"
	"testing"
)

func TestSilentSkipOutlastsADeadHolder(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"--no-wait", "--wait=10ms"} {
		t.Run(flag, func(t *testing.T) {
			t.Parallel()
			j := newRecorded(t)
			holder := hold(t, j.locks, "--key", "k", "--period", "1", "--ttl", "3s", noGrace, "--holder", "elsewhere")
			signalTo(t, holder.Process.Pid, syscall.SIGKILL)
			j.prints("locker run --key k --period 1 --ttl 3s -E 0 "+flag+" echo ran 2>&1", 0, "ran\n")
		})
	}
}

func TestSkipBehindALiveHolder(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	defer hold(t, j.locks, "--key", "k").stop()
	j.prints("locker run --key k -n --ttl 100ms --period 1 -E 0 echo ran 2>&1", 0, "")

	// These do not wait, or the TTL would make them time out.
	j.start("locker run --key k -n --ttl 1h --period 1 echo ran").ends(exitHeld, "is held by")
	j.prints("locker run --key k -n --ttl 1h -E 0 echo ran 2>&1", 0, "")
}

func TestSkipOfASuccessDoesNotWait(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	const line = "locker run --key k --period 1 -n -E 0 --ttl 5m --min-hold 1h echo ran 2>&1"
	j.prints(line, 0, "ran\n")
	j.prints(line, 0, "")
}

// The pipeline's lock ends with a step that was killed, and its repetition must report that.
func TestSilentSkipOutlastsADeadStep(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.prints("locker acquire --key k --hold 1h >ticket", 0, "")
	ticket := j.await("ticket")
	signalTo(t, hold(t, j.locks, "--ticket", ticket, "--ttl", "3s", noGrace).Process.Pid, syscall.SIGKILL)
	run(t, j.locks, "run", "--ticket", ticket, "--ttl", "3s", "--period", "1", "-E", "0", "true").ends(exitLost, "not started")
}
