//go:build unix

package main

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	_ "github.com/locker/locker/membackend"
)

func TestCanceledWorkKeepsItsLockUntilItReturns(t *testing.T) {
	url := "mem://" + rand.Text()
	t.Setenv("LOCKER_URL", url)
	rival, err := locker.Open(t.Context(), url, locker.WithNoWait())
	if err != nil {
		t.Fatal(err)
	}
	defer rival.Close()

	err = run(func(ctx context.Context, _ *locker.Lock) error {
		if err := syscall.Kill(os.Getpid(), syscall.SIGTERM); err != nil {
			return err
		}
		<-ctx.Done()
		if _, err := rival.Acquire(t.Context(), "import", locker.WithWait(100*time.Millisecond)); err == nil {
			t.Error("a rival got the lock while the work was stopping")
		}
		return context.Cause(ctx)
	}, time.Millisecond)
	if !errors.Is(err, locker.ErrClosed) {
		t.Errorf("run = %v, want the work's error", err)
	}
	if err := rival.Do(t.Context(), "import", func(context.Context, *locker.Lock) error { return nil }); err != nil {
		t.Errorf("the lock was not released: %v", err)
	}
}

func TestFinishedWorkEndsTheRun(t *testing.T) {
	t.Setenv("LOCKER_URL", "mem://"+rand.Text())
	if err := run(func(context.Context, *locker.Lock) error { return nil }, time.Minute); err != nil {
		t.Error(err)
	}
}
