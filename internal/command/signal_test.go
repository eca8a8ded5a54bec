//go:build linux

package command

import (
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/internal/servertest"
)

// It signals the test's own process, so it must not run in parallel.
func TestAfterTermination(t *testing.T) {
	for _, s := range []syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM} {
		queue := make(chan os.Signal, 1)
		signal.Notify(queue, s)
		called := make(chan struct{})
		stop := afterTermination(func() { close(called) })
		signalTo(t, os.Getpid(), s)
		<-queue // the job still gets the signal
		select {
		case <-called:
		case <-time.After(5 * time.Second):
			t.Errorf("%v was missed", s)
		}
		stop()
		signal.Stop(queue)
	}
}

// Docker kills a container ten seconds after SIGTERM.
func TestSignalLimitsTheRelease(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	var all sync.WaitGroup
	for scheme, server := range map[string]func() *servertest.Server{
		"redis":    func() *servertest.Server { return servertest.Redis(t, servertest.RedisOptions{Private: true}) },
		"etcd":     func() *servertest.Server { return servertest.Etcd(t, servertest.EtcdOptions{Private: true}) },
		"postgres": func() *servertest.Server { return servertest.Postgres(t, servertest.PostgresOptions{Private: true}) },
	} {
		s := server()
		all.Go(func() { t.Run(scheme, func(t *testing.T) { testSignalLimitsTheRelease(t, s) }) })
	}
	all.Wait()
}

func testSignalLimitsTheRelease(t *testing.T, server *servertest.Server) {
	dir := t.TempDir()
	b := backend{T: t, url: server.URL}
	begin := func(key, script string) *started {
		began := filepath.Join(dir, key)
		s := b.start("run", "--key", key, "-c", "echo >"+began+"; "+script)
		exists(t, began)
		return s
	}
	const finished = 3 // an exit code that must survive the signal
	working := begin("working", "exec sleep 60")
	releasing := begin("releasing", "trap 'exit 3' USR1; while :; do sleep 0.05; done")

	servertest.Must(t, server.Pause(t.Context()))
	defer func() { servertest.Must(t, server.Resume(t.Context())) }()
	began := time.Now()
	signalTo(t, working.Process.Pid, syscall.SIGTERM)
	signalTo(t, releasing.Process.Pid, syscall.SIGUSR1)
	time.Sleep(2 * time.Second)
	signalTo(t, releasing.Process.Pid, syscall.SIGTERM)

	working.ends(128+int(syscall.SIGTERM), "release not confirmed")
	releasing.ends(finished, "release not confirmed")
	if took := time.Since(began); took < releaseAfterSignal || took > 8*time.Second {
		t.Errorf("the runs ended after %v, want about %v", took, releaseAfterSignal)
	}
}
