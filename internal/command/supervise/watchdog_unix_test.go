//go:build unix

package supervise

import (
	"context"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"testing"
	"time"
)

// A Ctrl-Z that reaches the shell before its exec must not stop it, or locker would wait for it.
func TestWatchdogStartsDuringCtrlZ(t *testing.T) {
	const inOwnGroup = "LOCKER_TEST_OWN_GROUP"
	if os.Getenv(inOwnGroup) != "" {
		startWatchdogsDuringCtrlZ(t)
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	child := exec.CommandContext(ctx, os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), inOwnGroup+"=1")
	child.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	child.WaitDelay = time.Second
	if out, err := child.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

func startWatchdogsDuringCtrlZ(t *testing.T) {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTSTP)
	group := os.Getpid()
	go func() {
		for t.Context().Err() == nil {
			_ = syscall.Kill(-group, syscall.SIGTSTP)
			time.Sleep(10 * time.Microsecond)
		}
	}()
	for range 200 {
		d := newWatchdog(group, 0)
		if d == nil {
			t.Fatal("the watchdog did not start")
		}
		d.stop()
	}
}
