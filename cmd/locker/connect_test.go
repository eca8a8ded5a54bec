//go:build linux

package main

import (
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
)

func TestWaitCoversConnecting(t *testing.T) {
	t.Parallel()
	server := servertest.Redis(t, servertest.RedisOptions{Private: true})
	if err := server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	patient := start(t, lockFolder(t), "run", "--url", server.URL, "--wait", "1m", "--", "true")
	run(t, lockFolder(t), "run", "--url", server.URL, "--wait", "1s", "--", "true").ends(69, "unavailable")
	if err := server.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	patient.ends(0, "")
}

func TestOutageDuringWait(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Redis(t, servertest.RedisOptions{Private: true})
	holder, err := locker.Open(t.Context(), server.URL, locker.WithReleaseTimeout(time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	defer holder.Close()
	if _, err := holder.Acquire(t.Context(), "job"); err != nil {
		t.Fatal(err)
	}
	waiter := start(t, lockFolder(t), "run", "--url", server.URL, "--key", "job", "--wait", "5s", "--", "true")
	eventually(t, "the command waits", func() bool {
		held, err := holder.Inspect(t.Context(), "job")
		return err == nil && held.Waiters == 1
	})
	if err := server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	waiter.ends(69, "unavailable")
}
