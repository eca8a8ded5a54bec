//go:build unix

package pgbackend_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/pgtest"
)

func TestStoppedClient(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	rawURL := shared(t)
	observer := open(t, rawURL)
	const ttl = 2 * time.Second

	cmd := pgtest.Process(rawURL)(t.Context())
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	answers := json.NewDecoder(out)
	do := func(command string) (answer struct {
		Error    string
		Lost     bool
		Deadline time.Time
	},
	) {
		t.Helper()
		if _, err := fmt.Fprintf(in, "{%s,\"Key\":\"k\"}\n", command); err != nil {
			t.Fatal(err)
		}
		if err := answers.Decode(&answer); err != nil {
			t.Fatal(err)
		}
		return answer
	}
	if a := do(fmt.Sprintf(`"Do":"acquire","TTL":%d`, ttl)); a.Error != "" {
		t.Fatal(a.Error)
	}
	held := time.NewTimer(ttl)
	for done := false; !done; {
		select {
		case <-held.C:
			done = true
		default:
			if _, err := observer.Acquire(t.Context(), try("k")); !errors.Is(err, locker.ErrHeld) {
				t.Fatalf("got %v, want ErrHeld", err)
			}
		}
	}
	if err := cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	stopped := time.Now()
	at := awaitFree(t, observer)
	if took := at.Sub(stopped); took > ttl+time.Second {
		t.Errorf("a stopped client kept its lock for %v: want at most TTL + 1 s", took)
	}
	if err := cmd.Process.Signal(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	a := do(`"Do":"err"`)
	if !a.Lost {
		t.Errorf("after resuming, Err returns %q: want a loss", a.Error)
	}
	if a.Deadline.After(at) {
		t.Errorf("its deadline was %v after another was granted the lock", a.Deadline.Sub(at))
	}
}
