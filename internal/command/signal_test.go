//go:build linux

package command

import (
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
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
		"mysql":          func() *servertest.Server { return servertest.MariaDB(t, servertest.MariaDBOptions{}) },
		"postgres+table": func() *servertest.Server { return servertest.Postgres(t, servertest.PostgresOptions{Private: true}) },
		"redis":          func() *servertest.Server { return servertest.Redis(t, servertest.RedisOptions{Private: true}) },
		"etcd":           func() *servertest.Server { return servertest.Etcd(t, servertest.EtcdOptions{Private: true}) },
		"postgres":       func() *servertest.Server { return servertest.Postgres(t, servertest.PostgresOptions{Private: true}) },
	} {
		s := server()
		_, address, _ := strings.Cut(s.URL, ":")
		all.Go(func() { t.Run(scheme, func(t *testing.T) { testSignalLimitsTheRelease(t, s, scheme+":"+address) }) })
	}
	all.Wait()
}

func testSignalLimitsTheRelease(t *testing.T, server *servertest.Server, url string) {
	dir := t.TempDir()
	b := backend{T: t, url: url}
	begin := func(key, onUSR1 string, flags ...string) *started {
		began := filepath.Join(dir, key)
		script := "trap '" + onUSR1 + "' USR1; echo >" + began + "; while :; do sleep 0.2; done"
		s := b.start(append([]string{"run", "--key", key, "-c", script}, flags...)...)
		exists(t, began)
		return s
	}
	const finished = 3 // an exit code that must survive the signal
	working := begin("working", "")
	releasing := begin("releasing", "exit 3")
	recorded := begin("recorded", "", "--record", "--ttl", "1m")
	recording := begin("recording", "exit 3", "--record", "--ttl", "1m")
	saving := begin("saving", program+" checkpoint 1", "--record", "--ttl", "1m")
	succeeded := begin("succeeded", "exit 0", "--record", "--ttl", "1m")

	servertest.Must(t, server.Pause(t.Context()))
	resume := sync.OnceFunc(func() { servertest.Must(t, server.Resume(t.Context())) })
	defer resume()
	began := time.Now()
	signalTo(t, working.Process.Pid, syscall.SIGTERM)
	signalTo(t, recorded.Process.Pid, syscall.SIGTERM)
	later := []*started{releasing, recording, saving, succeeded}
	for _, s := range later {
		signalTo(t, s.Process.Pid, syscall.SIGUSR1)
	}
	time.Sleep(2 * time.Second)
	for _, s := range later {
		signalTo(t, s.Process.Pid, syscall.SIGTERM)
	}

	working.ends(128+int(syscall.SIGTERM), "release not confirmed")
	releasing.ends(finished, "release not confirmed")
	if took := time.Since(began); took < releaseAfterSignal || took > 8*time.Second {
		t.Errorf("the runs ended after %v, want about %v", took, releaseAfterSignal)
	}

	recorded.ends(128+int(syscall.SIGTERM), "release not confirmed")
	recording.ends(finished, "release not confirmed")
	if took := time.Since(began); took >= 10*time.Second {
		t.Errorf("the runs with a record ended after %v", took)
	}
	saving.ends(128+int(syscall.SIGTERM), "release not confirmed")
	if took := time.Since(began); took >= 12*time.Second {
		t.Errorf("the run that was saving a checkpoint ended %v after its signal", took-2*time.Second)
	}

	resume() // the record of a success has its own limit
	succeeded.ends(0, "")
	b.start("status", "succeeded", "--max-age", "1h").ends(0, "")
}
