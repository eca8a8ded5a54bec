//go:build linux

package command

import (
	"context"
	"os"
	"os/exec"
	"os/signal"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/membackend"
)

// suspendedMachine makes this program one that runs a command on a machine which is suspended soon afterwards. Locker waits for all
// children of its process, so it needs one of its own.
const suspendedMachine = "LOCKER_TEST_SUSPENDED"

// machine is a Locker whose boot clock can be set forward.
type machine struct {
	locker.Locker
	system clock.Clock
	slept  atomic.Int64
}

// Clock is looked for by a Client.
func (m *machine) Clock() clock.Clock { return m }

func (m *machine) Now() clock.Reading {
	r := m.system.Now()
	r.Boot += time.Duration(m.slept.Load())
	return r
}

func runOnSuspendedMachine() int {
	m := &machine{Locker: membackend.New(), system: clock.System()}
	const ttl = time.Hour
	client, err := locker.New(m, locker.WithTTL(ttl))
	if err != nil {
		return exitUsage
	}
	running := make(chan os.Signal, 1)
	signal.Notify(running, syscall.SIGWINCH)
	go func() {
		<-running
		m.slept.Store(int64(2 * ttl))
	}()
	o := runOptions{key: "job", ttl: ttl, grace: ttl / 3, argv: []string{"sh", "-c", "kill -WINCH $PPID; exec sleep 100"}}
	if o.path, err = exec.LookPath("sh"); err != nil {
		return exitNotFound
	}
	return exitCode(newJob(o).hold(context.Background(), client))
}

// A command whose lock expired during a suspend is killed at once, although no timer has fired.
func TestSuspend(t *testing.T) {
	t.Parallel()
	s := prepare(t, lockFolder(t))
	s.Path, s.Args = os.Args[0], os.Args[:1]
	s.Env = append(s.Env, suspendedMachine+"=1")
	began := time.Now()
	s.begin()
	s.ends(exitLost, "; the process was paused or too busy")
	if took := time.Since(began); took > 10*time.Second {
		t.Errorf("the command ended %v after its begin, on a machine that then slept through its TTL", took)
	}
}
