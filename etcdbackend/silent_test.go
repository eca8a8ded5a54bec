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

// TestSilent: what the client library and gRPC have to say does not reach stderr. gRPC takes hold of stderr when a program
// starts, so this looks at all that another one writes there.
func TestSilent(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const child = "LOCKER_ETCDBACKEND_SILENT"
	if os.Getenv(child) != "" {
		makeTrouble(t)
		return
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestSilent$", "-test.v")
	cmd.Env = append(os.Environ(), child+"=1")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	if out, err := cmd.Output(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
	if stderr.Len() > 0 {
		t.Errorf("on stderr stands: %s", &stderr)
	}
}

// makeTrouble does whatever the client library would like to talk about.
func makeTrouble(t *testing.T) {
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	wire := newLink()
	b := openConfig(t, server.URL, locker.Config{Dial: wire.dial})
	works(t, b)
	wire.reset()
	works(t, b)
	if err := server.Pause(t.Context()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	for _, err := range b.List(ctx) {
		tells(t, err, "deadline exceeded")
	}
	if err := server.Resume(t.Context()); err != nil {
		t.Fatal(err)
	}
	waited := waits(t, b, held(t, b))
	if err := server.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := b.Close(); err != nil {
		t.Error(err)
	}
	if err := <-waited; err == nil {
		t.Error("a wait has outlived its Locker")
	}
	refuses(t, "etcd://127.0.0.1:1")
	refuses(t, "etcd://user:s3cret@127.0.0.1:1?dial_timeout=200ms")
	refuses(t, "etcds://"+server.Addr)
}

// held takes a lock, and returns a request that has to wait for it.
func held(t *testing.T, b locker.Locker) locker.Request {
	t.Helper()
	if _, err := b.Acquire(t.Context(), try("held")); err != nil {
		t.Fatal(err)
	}
	return request("held")
}

// TestLogger: a logger that was given gets what the client library has to say.
func TestLogger(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	if l, err := locker.OpenLocker(t.Context(), "etcd://127.0.0.1:1?dial_timeout=200ms", locker.Config{Logger: logger}); err == nil {
		_ = l.Close()
		t.Fatal("port 1 answers")
	}
	if !strings.Contains(log.String(), `component="etcd client"`) {
		t.Errorf("the logger has got %q", log.String())
	}
}
