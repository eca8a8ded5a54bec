package servertest

import (
	"bytes"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// checkIsWhole reports whether RunCheck runs the whole suite. That takes minutes, and repeats the
// backend's own test.
func checkIsWhole() bool { return os.Getenv("LOCKER_TEST_WHOLE_CHECK") != "" }

// RunCheck runs "locker check" and calls enough every second. Once that returns true, it interrupts the
// command, which then cleans up as it does at its end. With LOCKER_TEST_WHOLE_CHECK=1 it lets the
// command finish, and wants it to pass.
func RunCheck(tb testing.TB, cmd *exec.Cmd, enough func() bool) {
	tb.Helper()
	var report, messages bytes.Buffer
	cmd.Stdout, cmd.Stderr = &report, &messages
	Must(tb, cmd.Start())
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for interrupted := false; ; {
		select {
		case <-tick.C:
			if enough() && !checkIsWhole() && !interrupted {
				Must(tb, cmd.Process.Signal(os.Interrupt))
				interrupted = true
			}
		case err := <-ended:
			tb.Log(report.String())
			failed := err != nil && !interrupted || strings.Contains(report.String(), "FAILED")
			if failed || messages.Len() > 0 {
				tb.Errorf("check ended with %v, and said %q", err, &messages)
			}
			return
		}
	}
}

// CheckStragglers returns how many records RunCheck may leave. After an interruption, the server can
// still be creating a few when the clean-up looks for them.
func CheckStragglers() int {
	if checkIsWhole() {
		return 0
	}
	return 4
}
