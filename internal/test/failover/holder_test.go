package failover

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/locker/locker"
)

// A holder keeps one lock, on connections of its own. Its methods return an error if it loses the lock.
type holder struct {
	url, key string
	held     chan<- struct{} // gets a value when the work starts
	end      <-chan struct{} // is closed to end the work
}

func (h holder) inLibrary(ctx context.Context, ttl time.Duration) error {
	client, err := locker.Open(ctx, h.url, locker.WithTTL(ttl))
	if err != nil {
		return err
	}
	defer client.Close()
	return client.Do(ctx, h.key, func(context.Context, *locker.Lock) error {
		h.work()
		return nil
	})
}

func (h holder) inCommand(ctx context.Context, program string, flags []string) error {
	// The job prints a line, and runs until its input ends.
	args := slices.Concat([]string{"run", "--url", h.url, "--key", h.key}, flags, []string{"-c", "echo; exec cat"})
	cmd := exec.CommandContext(ctx, program, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	if _, err := stdout.Read(make([]byte, 1)); err == nil {
		h.work()
	}
	_ = stdin.Close() // Wait reports a job that has ended early
	if err := cmd.Wait(); err != nil {
		return fmt.Errorf("%w\n%s", err, &stderr)
	}
	return nil
}

func (h holder) work() {
	h.held <- struct{}{}
	<-h.end
}

func buildCommand(t *testing.T) (program string) {
	t.Helper()
	program = filepath.Join(t.TempDir(), "locker")
	build := exec.CommandContext(t.Context(), "go", "build", "-o", program, "../../../cmd/locker")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the command: %v\n%s", err, out)
	}
	return program
}
