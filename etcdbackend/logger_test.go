package etcdbackend_test

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
)

// gRPC captures stderr at start-up, so this test inspects a child process.
func TestNothingOnStderr(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const child = "LOCKER_ETCDBACKEND_SILENT"
	if os.Getenv(child) != "" {
		provokeWarnings(t)
		return
	}
	shared(t) // skips if etcd is missing
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestNothingOnStderr$")
	cmd.Env = append(os.Environ(), child+"=1")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	if out, err := cmd.Output(); err != nil || stderr.Len() > 0 {
		t.Errorf("error: %v\nstdout: %s\nstderr: %s", err, out, &stderr)
	}
}

func provokeWarnings(t *testing.T) {
	f := shared(t) // no other test runs in this process
	b, network := openFaulty(t, f.url())
	network.Reset()
	acquire(t, b, try("k"))
	must(t, f.server.Pause(t.Context()))
	wantIs(t, errOf(b.Inspect(within(t, 200*time.Millisecond), "k")), context.DeadlineExceeded)
	must(t, f.server.Resume(t.Context()))
	done := enqueue(t.Context(), t, b, request("k"))
	must(t, f.server.Crash(t.Context()))
	must(t, b.Close())
	wantIs(t, servertest.Receive(t, done), locker.ErrClosed)
	refusing := refusingAddr(t)
	for _, rawURL := range []string{"etcd://" + refusing, "etcd://user:s3cret@" + refusing, "etcds://" + f.server.Addr} {
		wantMessage(t, openError(t, rawURL+"?dial_timeout=200ms"), "check host")
	}
}

func TestLoggerReceivesClientLog(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	cfg := locker.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}
	wantUnavailable(t, errOf(locker.OpenLocker(t.Context(), "etcd://"+refusingAddr(t), cfg)), "")
	if !strings.Contains(log.String(), `component="etcd client"`) {
		t.Errorf("log = %q", log.String())
	}
}
