//go:build linux || darwin

package filebackend_test

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"
	"unicode"

	"golang.org/x/sys/unix"

	"github.com/locker/locker"
	"github.com/locker/locker/filebackend"
)

// The default macOS file system ignores case and Unicode normalization in file names.
func TestSimilarKeysHaveDistinctFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := open(t, dir)
	keys := []string{"job", "Job", "JOB", "caf\u00e9", "cafe\u0301", "CAF\u00c9"}
	for _, key := range keys {
		acquire(t, b, request(key))
	}
	folded := make(map[string]bool)
	for _, name := range files(t, dir) {
		if strings.ContainsFunc(name, func(r rune) bool { return r > unicode.MaxASCII }) {
			t.Errorf("file name %q is not ASCII", name)
		}
		folded[strings.ToLower(name)] = true
	}
	if len(folded) != len(keys) {
		t.Errorf("%d keys share the files %v", len(keys), folded)
	}
}

// On macOS a file can read as empty while it is being unlinked. This test stages that moment of a
// release, and expects readers to wait for the release instead of reporting damage.
func TestEmptyReadDuringRelease(t *testing.T) {
	t.Parallel()
	b := open(t, t.TempDir())
	acquire(t, b, request("job"))
	state := filebackend.StateFile(b, "job")
	stripe, err := os.Open(filebackend.StripeFile(b, "job"))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(unix.Flock(int(stripe.Fd()), unix.LOCK_EX), os.Truncate(state, 0)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := b.Inspect(ctx, "job"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Inspect during the release = %v, want it to wait", err)
	}
	if err := errors.Join(os.Remove(state), stripe.Close()); err != nil {
		t.Fatal(err)
	}
	if h, err := b.Inspect(t.Context(), "job"); err != nil || h.Token != 0 {
		t.Errorf("Inspect after the release = %+v, %v, want a free lock", h, err)
	}
}

// On some file systems a file is missing for a moment while it is being replaced. This test stages
// that moment of a renewal, and expects no reader to take it for the end of the lock.
func TestMissingFileDuringRenewal(t *testing.T) {
	t.Parallel()
	b := open(t, t.TempDir())
	req := request("job")
	lost := make(chan locker.Reason, 1)
	req.Lost = func(reason locker.Reason) { lost <- reason }
	held := locker.Holding{Key: req.Key, Token: acquire(t, b, req).Token}
	state := filebackend.StateFile(b, req.Key)
	stripe, err := os.Open(filebackend.StripeFile(b, req.Key))
	must(t, err)
	must(t, errors.Join(unix.Flock(int(stripe.Fd()), unix.LOCK_EX), os.Rename(state, state+".aside")))

	briefly := func() context.Context {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		t.Cleanup(cancel)
		return ctx
	}
	if h, err := b.Inspect(briefly(), req.Key); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Inspect during the renewal = %+v, %v; want it to wait", h, err)
	}
	if err := b.Break(briefly(), held); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Break during the renewal = %v, want it to wait", err)
	}
	filebackend.Deliver(briefly(), b, req.ID)
	if len(lost) > 0 {
		t.Fatal("a notification during the renewal was reported as a loss")
	}

	must(t, errors.Join(os.Rename(state+".aside", state), stripe.Close()))
	must(t, b.Break(t.Context(), held))
	eventually(t, "the loss is reported", func() bool { return len(lost) > 0 })
}
