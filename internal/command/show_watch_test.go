//go:build linux

package command

import (
	"crypto/rand"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/faketime"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/membackend"
)

func TestWatchRenewal(t *testing.T) {
	for want, options := range map[string][]locker.Option{
		"yes":                  nil,
		"no: the lock expired": {locker.WithoutHeartbeat()},
		"not seen within 30s":  {locker.WithTTL(time.Hour)},
	} {
		faketime.Test(t, func(t *testing.T) {
			client, err := locker.New(membackend.New(), options...)
			servertest.Must(t, err)
			defer client.Close()
			_, err = client.Acquire(t.Context(), "k")
			servertest.Must(t, err)
			h, err := inspect(t.Context(), client.Locker(), "k")
			servertest.Must(t, err)
			if got, err := watchRenewal(t.Context(), client.Locker(), h, 30*time.Second); !strings.HasPrefix(got, want) {
				t.Errorf("got %q, %v; want %q", got, err, want)
			}
		})
	}
}

func TestWatchOnServers(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, scheme := range []string{"redis", "etcd"} {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			b := backend{t, scheme, backends[scheme](t), rand.Text()}
			holder := b.hold("--ttl", "8s")
			b.start("show", b.key).ends(0, "add --watch")
			b.start("show", b.key, "--watch", "20s").ends(0, "RENEWED  yes")
			signalTo(t, holder.Process.Pid, syscall.SIGKILL)
			b.start("show", b.key, "--watch", "20s").ends(0, "RENEWED  no: the lock expired")
		})
	}
}

func TestWatchUsage(t *testing.T) {
	t.Parallel()
	for _, args := range []string{"--watch 1s", "k --watch 0", "k --watch 1s --json", "k --watch 1s --permits 2"} {
		run(t, "/unused", strings.Fields("show "+args)...).ends(exitUsage, "--watch")
	}
}
